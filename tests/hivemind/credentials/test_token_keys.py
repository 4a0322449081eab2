"""Tests that the leader rotates an old token signing key once, and that existing tokens stay valid."""

import pytest
import trio

from api.deps import TOKEN_LIFETIME_S
from consensus.commands import FoundCluster
from consensus.log.feature_levels import LEVEL
from consensus.model.cluster import Cluster
from consensus.model.user import Role, User
from consensus.replica.proposer import RaftlessTestProposer
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.sealing import MemberKeys
from hivemind.credentials.token_keys import POLL_INTERVAL_S, TokenKeyRotator

MEMBER_KEYS = MemberKeys(lambda: [bytes(32)])
LIFETIME_S = 30 * 86400.0
FOUNDED_S = 1_750_000_000.0


class Clock:
    now_s = FOUNDED_S

    def __call__(self) -> float:
        return self.now_s


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def fsm() -> StateMachine:
    return StateMachine()


@pytest.fixture
async def proposer(fsm: StateMachine, clock: Clock) -> RaftlessTestProposer:
    """The machine of a founded cluster."""
    proposer = RaftlessTestProposer(fsm, now_s=clock)
    cluster = Cluster(
        id="c1",
        epoch="e1",
        created_at_s=FOUNDED_S,
        ca_certificate_pem=b"",
        ca_key_sealed=b"",
        token_key_sealed=MEMBER_KEYS.seal(b"first".ljust(32)),
        join_secret_hash="",
        join_secret_sealed=b"",
        feature_level=LEVEL,
    )
    admin = User(id="admin", username="admin", password_hash="", role=Role.ADMIN, created_at_s=FOUNDED_S)
    await proposer.propose(FoundCluster(cluster=cluster, admin=admin))
    return proposer


async def test_only_the_leader_rotates_an_expired_key(
    fsm: StateMachine, proposer: RaftlessTestProposer, clock: Clock, autojump_clock: trio.testing.MockClock
) -> None:
    leads = [True, False]
    rotations = [
        TokenKeyRotator(
            fsm,
            proposer,
            leads=lambda number=number: leads[number],  # type: ignore[misc]
            member_keys=MEMBER_KEYS,
            lifetime_s=LIFETIME_S,
            now_s=clock,
        )
        for number in range(2)
    ]

    async def in_use(days: float) -> Cluster:
        clock.now_s = FOUNDED_S + days * 86400
        await trio.sleep(2 * POLL_INTERVAL_S)
        assert fsm.state.cluster is not None
        return fsm.state.cluster

    async with trio.open_nursery() as nursery:
        for rotation in rotations:
            nursery.start_soon(rotation.run)
        first = await in_use(29.9)
        assert first.previous_token_key_sealed is None
        second = await in_use(30.1)
        assert second.previous_token_key_sealed == first.token_key_sealed
        assert second.previous_token_key_until_s == clock.now_s + TOKEN_LIFETIME_S
        assert await in_use(60.0) == second
        leads[:] = [False, False]
        assert await in_use(61.0) == second
        leads[:] = [False, True]
        third = await in_use(61.0)
        assert third.previous_token_key_sealed == second.token_key_sealed
        nursery.cancel_scope.cancel()


async def test_two_leaders_rotate_once(fsm: StateMachine, proposer: RaftlessTestProposer, clock: Clock) -> None:
    """A former leader that still believes to lead wants to replace a key that is already replaced."""
    cluster = fsm.state.cluster
    assert cluster is not None
    rotation = TokenKeyRotator(
        fsm, proposer, leads=lambda: True, member_keys=MEMBER_KEYS, lifetime_s=LIFETIME_S, now_s=clock
    )
    await rotation._rotate(cluster)
    once = fsm.state.cluster
    await rotation._rotate(cluster)
    assert fsm.state.cluster == once != cluster
