"""Tests `admin reset-password` without a real cluster."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.errors import Unavailable
from consensus.model.second_factor import Proof
from consensus.replica.proposer import CommittedCommand
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.password_reset import PasswordResetHandler
from runtime.peers.errors import PeerRefusal
from tests.consensus.making import ADMIN, CLUSTER, Feed


async def reset_user_password(feed: Feed, catch_up: Callable[[], Awaitable[None]]) -> None:
    class Proposer:
        async def propose(self, command: Any, **_: Any) -> CommittedCommand:
            feed.accepted(command)
            return CommittedCommand(index=1, outcome=None)

    async def hash_password(password: str) -> str:
        return f"hash of {password}"

    async def warn() -> list[str]:
        return [feed.state.users[ADMIN.id].password_hash]

    service = PasswordResetHandler(
        feed, Proposer(), hash_password=hash_password, catch_up=catch_up, warn_of_unconfirmed_nodes=warn
    )
    response = await service.serve("n1", {"username": ADMIN.username, "password": "new"})
    assert response == {"warnings": ["hash of new"]}, "the nodes are asked after the commit"


def without_the_user() -> Feed:
    feed = Feed(StateMachine())
    feed.accepted(c.FoundCluster(CLUSTER, replace(ADMIN, id="u0", username="founder")))
    return feed


async def test_a_user_that_another_node_has_just_created_is_found() -> None:
    feed = without_the_user()

    async def catch_up() -> None:
        feed.accepted(c.CreateUser(ADMIN))

    await reset_user_password(feed, catch_up)
    assert feed.state.users[ADMIN.id].password_hash == "hash of new"


async def test_a_password_reset_also_removes_2fa() -> None:
    feed = Feed()
    feed.accepted(c.BeginSecondFactor(ADMIN.id, "f", b"sealed"))
    feed.accepted(c.ConfirmSecondFactor(ADMIN.id, Proof(factor_id="f", step=1), ()))
    await reset_user_password(feed, trio.lowlevel.checkpoint)
    assert not feed.state.second_factors


async def test_an_unknown_user_is_refused_even_without_a_leader() -> None:
    async def catch_up() -> None:
        raise Unavailable("no leader")

    with pytest.raises(PeerRefusal, match="there is no user"):
        await reset_user_password(without_the_user(), catch_up)
