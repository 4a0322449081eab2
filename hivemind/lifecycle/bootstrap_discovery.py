"""Peer discovery for cluster bootstrap: identically configured machines find each other and form a cluster.

The `bootstrap_election` module decides which machine creates the cluster. Until then, each machine listens on its peer
port with a certificate from its own throwaway CA. `peer.shared_secret_auth` explains why the responses can be trusted.
"""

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
from hivemind.lifecycle.bind_errors import convert_bind_errors
from hivemind.lifecycle.bootstrap_election import (
    Address,
    BootstrapDecision,
    GiveUpDecision,
    JoinDecision,
    NoResponse,
    SeedHasNoCluster,
    SeedIsClusterMember,
    SeedResponse,
    SettingsMismatch,
    WaitDecision,
    decide_bootstrap_or_join,
)
from hivemind.lifecycle.errors import StartupError
from hivemind.observability import systemd_notify
from hivemind.peer.ca import ClusterCA, generate_private_key_pem, make_csr
from hivemind.peer.channel import PeerChannel
from hivemind.peer.identity import Identity
from hivemind.peer.join_client import request_secret_proof
from hivemind.peer.join_token import JoinToken
from hivemind.peer.shared_secret_auth import (
    NO_CLUSTER_ID,
    MembershipStatement,
    derive_join_secret,
    respond_to_challenge,
)
from runtime.peers.errors import PeerError, PeerRefusal, PeerUnreachable

log = structlog.get_logger()

POLL_INTERVAL_S = 0.5


@asynccontextmanager
async def negotiate_bootstrap(
    config: DaemonConfig, node_id: str, join_secret: str
) -> AsyncIterator[BootstrapDecision | JoinDecision]:
    """Wait until it is decided whether this machine creates the cluster or joins it, and yield the decision.

    While the `with` block runs, this machine keeps telling the others that it has no cluster. The machine that creates
    the cluster needs those responses again if it loses its data.

    Raises:
        StartupError: the other machines have different settings, or the peer port is in use. May be wrapped in an
            exception group.
    """
    us = _BootstrapPeer(config, node_id, join_secret)
    async with trio.open_nursery() as nursery:
        with convert_bind_errors("peer channel, --peer-port", config.bind, config.peer_port):
            await nursery.start(us.channel.run)
        yield await us.wait_for_decision()
        nursery.cancel_scope.cancel()


async def wait_for_join_token_from_member(config: DaemonConfig, node_id: str, join_secret: str) -> JoinToken:
    """Wait for a cluster member among the `join` addresses to authenticate, and return its cluster's join token.

    Raises:
        StartupError: the other machines have a different cluster secret.
    """
    us = _BootstrapPeer(config, node_id, join_secret)
    while True:
        answers = await us.query_all_seeds(config.join)
        match decide_bootstrap_or_join(config.join, None, answers):
            case JoinDecision(token):
                return token
            case GiveUpDecision(reason):
                raise StartupError(reason)
        await trio.sleep(POLL_INTERVAL_S)


class _BootstrapPeer:
    """This machine's side of the bootstrap protocol, while it has no cluster."""

    def __init__(self, config: DaemonConfig, node_id: str, join_secret: str) -> None:
        self._config = config
        self._node_id = node_id
        self._join_secret = join_secret
        self._marked_secret = ""
        self._vouch = MembershipStatement(
            member=False, instance=secrets.token_hex(16), seeds=_format_seeds(config.join)
        )
        identity, self._token = _make_throwaway_identity(node_id, join_secret)
        self._own: Address | None = next((seed for seed in config.join if self._is_own_address(seed)), None)
        self.channel = PeerChannel(
            identity, bind=(config.bind, config.peer_port), resolve=lambda _: None, rng=random.Random()
        )
        self.channel.register_join_handler(self._refuse_join)
        self.channel.register_secret_proof_handler(self._respond_to_secret_challenge)

    async def wait_for_decision(self) -> BootstrapDecision | JoinDecision:
        logged = ""
        while True:
            answers = await self.query_all_seeds(self._config.join)
            match decide_bootstrap_or_join(self._config.join, self._own, answers):
                case WaitDecision(reason):
                    if reason != logged:
                        log.info("waiting_for_cluster", reason=reason)
                        systemd_notify.notify_started(f"waiting: {reason}")
                        logged = reason
                case GiveUpDecision(reason):
                    raise StartupError(reason)
                case decision:
                    return decision
            await trio.sleep(POLL_INTERVAL_S)

    async def query_all_seeds(self, seeds: Iterable[Address]) -> dict[Address, SeedResponse]:
        """Query all seed addresses except this machine's own, and return their responses."""
        answers: dict[Address, SeedResponse] = {}

        async def ask(seed: Address) -> None:
            answer = await self._ask(seed)
            if answer is not None:
                answers[seed] = answer

        async with trio.open_nursery() as nursery:
            for seed in {*seeds} - {self._own}:
                nursery.start_soon(ask, seed)
        return answers

    async def _ask(self, seed: Address) -> SeedResponse | None:
        """Query one seed address. Return None if the address turns out to be this machine's own."""
        try:
            vouch, token = await request_secret_proof(seed, self._join_secret, node_id=self._node_id)
            if token is None and vouch.member:
                vouch, token = await request_secret_proof(
                    seed, await self._derive_legacy_bom_join_secret(), node_id=self._node_id
                )
        except PeerUnreachable as error:
            return NoResponse(error.reason.removeprefix(f"cannot connect to {seed[0]}:{seed[1]}: "))
        except PeerRefusal as error:
            return NoResponse(error.message)
        except PeerError as error:
            return NoResponse(str(error))
        if token is None:
            return SettingsMismatch(
                "cluster_secret, or its cluster was bootstrapped without one" if vouch.member else "cluster_secret"
            )
        if vouch.member:
            return SeedIsClusterMember(token)
        if vouch.instance == self._vouch.instance:
            self._own = min(self._own or seed, seed)
            return None
        return SeedHasNoCluster() if vouch.seeds == self._vouch.seeds else SettingsMismatch("join")

    async def _derive_legacy_bom_join_secret(self) -> str:
        """Return the join secret derived from the cluster secret with a leading byte-order mark.

        Clusters created by 0.6.0 or earlier kept the byte-order mark of their `cluster_secret_file`.
        """
        if not self._marked_secret:
            self._marked_secret = await trio.to_thread.run_sync(
                derive_join_secret, f"\ufeff{self._config.cluster_secret}"
            )
        return self._marked_secret

    def _is_own_address(self, seed: Address) -> bool:
        return seed[1] == self._config.peer_port and seed[0] in (self._config.advertise, self._config.bind)

    async def _respond_to_secret_challenge(self, address: str, request: Any) -> dict[str, Any]:
        return respond_to_challenge(request, self._vouch, self._token)

    async def _refuse_join(self, address: str, request: Any) -> None:
        raise PeerRefusal("unavailable", "this node belongs to no cluster yet")


def _make_throwaway_identity(node_id: str, join_secret: str) -> tuple[Identity, JoinToken]:
    """Create a temporary identity that no cluster accepts, and a join token for its CA."""
    now_s = time.time()
    ca = ClusterCA.generate(NO_CLUSTER_ID, now_s=now_s)
    key_pem = generate_private_key_pem()
    identity = Identity(
        node_id=node_id,
        cluster_id=NO_CLUSTER_ID,
        key_pem=key_pem,
        certificate_pem=ca.sign_node_csr(make_csr(key_pem, node_id), node_id, now_s=now_s, any_clock=True),
        ca_pems=(ca.certificate_pem,),
        member_key=bytes(SecretBox.KEY_SIZE),
        keyring=b"",
    )
    return identity, JoinToken(ca.fingerprint, join_secret)


def _format_seeds(seeds: Iterable[Address]) -> str:
    return ",".join(sorted({f"{host}:{port}" for host, port in seeds}))
