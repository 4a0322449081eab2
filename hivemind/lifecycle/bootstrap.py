"""Lets machines with the same settings find each other and agree who founds their cluster (`founder` decides).

Until then each listens on its peer port, with a certificate of its own throwaway CA. `peer.vouch` says why their
answers can be trusted.
"""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Any

import structlog
import trio
from nacl.secret import SecretBox

from hivemind.config import DaemonConfig
from hivemind.lifecycle.errors import StartupError
from hivemind.lifecycle.founder import (
    Address,
    Answer,
    Differs,
    Found,
    IsMember,
    IsUnfounded,
    Join,
    NoAnswer,
    Refuse,
    Wait,
    decide,
)
from hivemind.lifecycle.listening import listening
from hivemind.observability import service_manager
from hivemind.peer.ca import ClusterCA, make_csr, make_key
from hivemind.peer.channel import PeerChannel
from hivemind.peer.identity import Identity
from hivemind.peer.join import request_vouch
from hivemind.peer.token import JoinToken
from hivemind.peer.vouch import UNFOUNDED, Vouch, join_secret_of, vouching
from runtime.peers.errors import PeerError, PeerRefusal, PeerUnreachable

log = structlog.get_logger()

ASK_AGAIN_S = 0.5


@asynccontextmanager
async def agreed(config: DaemonConfig, node_id: str, join_secret: str) -> AsyncIterator[Found | Join]:
    """Waits until it is clear whether this machine founds the cluster or joins it.

    Inside the block it still answers the others as a machine without a cluster: the founder may lose its data and ask
    again.

    Raises:
        StartupError: the other machines have other settings, or the peer port is taken. Perhaps in a group.
    """
    us = _Unfounded(config, node_id, join_secret)
    async with trio.open_nursery() as nursery:
        with listening("peer channel, --peer-port", config.bind, config.peer_port):
            await nursery.start(us.channel.run)
        yield await us.agree()
        nursery.cancel_scope.cancel()


async def member_token(config: DaemonConfig, node_id: str, join_secret: str) -> JoinToken:
    """The token of the cluster that a member among `join` vouches for. Waits for a member.

    Raises:
        StartupError: all have another secret.
    """
    us = _Unfounded(config, node_id, join_secret)
    while True:
        answers = await us.ask_all(config.join)
        match decide(config.join, None, answers):
            case Join(token):
                return token
            case Refuse(reason):
                raise StartupError(reason)
        await trio.sleep(ASK_AGAIN_S)


class _Unfounded:
    """This machine while it has no cluster."""

    def __init__(self, config: DaemonConfig, node_id: str, join_secret: str) -> None:
        self._config = config
        self._node_id = node_id
        self._join_secret = join_secret
        self._marked_secret = ""
        self._vouch = Vouch(member=False, instance=secrets.token_hex(16), seeds=_seeds_text(config.join))
        identity, self._token = _throwaway(node_id, join_secret)
        self._own: Address | None = next((seed for seed in config.join if self._is_own(seed)), None)
        self.channel = PeerChannel(
            identity, bind=(config.bind, config.peer_port), resolve=lambda _: None, rng=random.Random()
        )
        self.channel.serve_join(self._refuse_join)
        self.channel.serve_vouch(self._answer)

    async def agree(self) -> Found | Join:
        logged = ""
        while True:
            answers = await self.ask_all(self._config.join)
            match decide(self._config.join, self._own, answers):
                case Wait(reason):
                    if reason != logged:
                        log.info("waiting_for_cluster", reason=reason)
                        service_manager.started(f"waiting: {reason}")
                        logged = reason
                case Refuse(reason):
                    raise StartupError(reason)
                case decision:
                    return decision
            await trio.sleep(ASK_AGAIN_S)

    async def ask_all(self, seeds: Iterable[Address]) -> dict[Address, Answer]:
        """The answers of all machines but this one."""
        answers: dict[Address, Answer] = {}

        async def ask(seed: Address) -> None:
            answer = await self._ask(seed)
            if answer is not None:
                answers[seed] = answer

        async with trio.open_nursery() as nursery:
            for seed in {*seeds} - {self._own}:
                nursery.start_soon(ask, seed)
        return answers

    async def _ask(self, seed: Address) -> Answer | None:
        """None where this machine itself has answered."""
        try:
            vouch, token = await request_vouch(seed, self._join_secret, node_id=self._node_id)
            if token is None and vouch.member:
                vouch, token = await request_vouch(seed, await self._derive_marked_secret(), node_id=self._node_id)
        except PeerUnreachable as error:
            return NoAnswer(error.reason.removeprefix(f"cannot connect to {seed[0]}:{seed[1]}: "))
        except PeerRefusal as error:
            return NoAnswer(error.message)
        except PeerError as error:
            return NoAnswer(str(error))
        if token is None:
            return Differs(
                "cluster_secret, or its cluster was bootstrapped without one" if vouch.member else "cluster_secret"
            )
        if vouch.member:
            return IsMember(token)
        if vouch.instance == self._vouch.instance:
            self._own = min(self._own or seed, seed)
            return None
        return IsUnfounded() if vouch.seeds == self._vouch.seeds else Differs("join")

    async def _derive_marked_secret(self) -> str:
        """A cluster that 0.6.0 or earlier founded has kept the byte-order mark of its `cluster_secret_file`."""
        if not self._marked_secret:
            self._marked_secret = await trio.to_thread.run_sync(join_secret_of, f"\ufeff{self._config.cluster_secret}")
        return self._marked_secret

    def _is_own(self, seed: Address) -> bool:
        return seed[1] == self._config.peer_port and seed[0] in (self._config.advertise, self._config.bind)

    async def _answer(self, address: str, request: Any) -> dict[str, Any]:
        return vouching(request, self._vouch, self._token)

    async def _refuse_join(self, address: str, request: Any) -> None:
        raise PeerRefusal("unavailable", "this node belongs to no cluster yet")


def _throwaway(node_id: str, join_secret: str) -> tuple[Identity, JoinToken]:
    """An identity that no cluster accepts, and the token that names its CA."""
    now_s = time.time()
    ca = ClusterCA.make(UNFOUNDED, now_s=now_s)
    key_pem = make_key()
    identity = Identity(
        node_id=node_id,
        cluster_id=UNFOUNDED,
        key_pem=key_pem,
        certificate_pem=ca.sign(make_csr(key_pem, node_id), node_id, now_s=now_s, any_clock=True),
        ca_pems=(ca.certificate_pem,),
        member_key=bytes(SecretBox.KEY_SIZE),
        keyring=b"",
    )
    return identity, JoinToken(ca.fingerprint, join_secret)


def _seeds_text(seeds: Iterable[Address]) -> str:
    return ",".join(sorted({f"{host}:{port}" for host, port in seeds}))
