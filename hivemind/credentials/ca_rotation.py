"""Rotate the cluster's CA without downtime, in the three steps of `CaRotation`.

The coordinating node proposes a step only after every node has applied the previous step. Any two nodes therefore trust
each other at all times, even if the rotation is interrupted. The next rotation request resumes where it stopped.
"""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import structlog
import trio
from msgspec.structs import replace

from api.deps import KeyRoundRefused
from consensus.commands import StepCaRotation
from consensus.log.feature_levels import COMMANDS_SINCE
from consensus.model.cluster import CaLink, CaRotation, Cluster, NextCa
from consensus.outcomes import Refusal, refuse_feature_level
from consensus.replica.proposer import UserCommandProposer
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.certificate_renewal import reissue_certificate
from hivemind.credentials.identity_store import IdentityStore
from hivemind.credentials.sealing import MemberKeys
from hivemind.credentials.token_keys import derive_fingerprint_key
from hivemind.peer.ca import ClusterCA, fingerprint, load_certificate
from hivemind.peer.channel import PeerChannel
from runtime.peers.errors import CertificateInvalid, PeerError, PeerRefusal

log = structlog.get_logger()

SERVICE = "ca.follow"
MAX_CA_LINKS = 3
"""The number of cross-signed links to earlier CAs that are kept.

A client that has missed more rotations than this must be given the new CA by hand.
"""
_TIMEOUT_S = 10.0


def plan_rotation_step(cluster: Cluster, keys: MemberKeys, ready: list[str], now_s: float) -> StepCaRotation:
    """Return the command for the next rotation step, starting a new rotation if the last one is finished.

    Raises CertificateInvalid.
    """
    ca = ClusterCA.load_with_encrypted_key(cluster.ca_certificate_pem.decode(), cluster.ca_key_sealed, *keys.all)
    lasting = derive_fingerprint_key(ca.key_pem.encode())
    rotation = cluster.ca_rotation or CaRotation(step=0, lasting_key_sealed=keys.seal(lasting))
    certificate_pem, key_sealed = cluster.ca_certificate_pem, cluster.ca_key_sealed
    if rotation.is_done:
        new = ClusterCA.generate(cluster.id, now_s=now_s, any_clock=True)
        coming = NextCa(
            certificate_pem=new.certificate_pem.encode(),
            key_sealed=keys.seal(new.key_pem.encode()),
            cross_pem=ca.cross_sign(new).encode(),
        )
        rotation = replace(rotation, next=coming)
    elif rotation.next is not None:
        link = CaLink(earlier_pem=certificate_pem, cross_pem=rotation.next.cross_pem)
        # Re-encrypt with the current member key. Nodes use whichever member key decrypts the CA's key, and the member
        # key may have been rotated since.
        certificate_pem, key_sealed = rotation.next.certificate_pem, keys.seal(keys.unseal(rotation.next.key_sealed))
        rotation = replace(rotation, next=None, links=(link, *rotation.links)[:MAX_CA_LINKS])
    return StepCaRotation(
        rotation=replace(rotation, step=rotation.step + 1),
        certificate_pem=certificate_pem,
        key_sealed=key_sealed,
        in_place_of=cluster.ca_key_sealed,
        ready=ready,
    )


class CaRotator:
    """Coordinates CA rotations, and applies their steps to this node's identity.

    It serves the peer service `SERVICE`. `run` keeps this node's identity in sync with the replicated state.

    Args:
        now_s: returns the Unix time.

    Attributes:
        renew_api: waits until the API port serves a certificate from the current CA.
    """

    def __init__(
        self,
        keeper: IdentityStore,
        fsm: StateMachine,
        proposer: UserCommandProposer,
        channel: PeerChannel,
        keys: MemberKeys,
        now_s: Callable[[], float],
    ) -> None:
        self.renew_api: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
        self._keeper = keeper
        self._fsm = fsm
        self._proposer = proposer
        self._channel = channel
        self._keys = keys
        self._now_s = now_s
        self._changing = trio.Lock()
        channel.serve(SERVICE, self._handle_apply_step_request)

    async def rotate(self) -> str:
        """Rotate the CA, and return the new CA's fingerprint once all nodes reject the old CA.

        Raises:
            KeyRoundRefused: a node is unreachable or too old. The cluster keeps working in its current state.
            ConsensusError: there is no leader.
        """
        state, needed = self._fsm.state, COMMANDS_SINCE[StepCaRotation]
        if state.feature_level < needed:
            raise KeyRoundRefused(refuse_feature_level(state.feature_level, needed).message)
        ready = await self._wait_for_all_nodes()
        while True:
            cluster = self._fsm.state.cluster
            assert cluster is not None, "a cluster with a feature level is founded"
            command = await trio.to_thread.run_sync(plan_rotation_step, cluster, self._keys, ready, self._now_s())
            if isinstance(outcome := (await self._proposer.propose(command)).outcome, Refusal):
                raise KeyRoundRefused(f"the CA is not replaced yet: {outcome.message}; repeat the command")
            ready = await self._wait_for_all_nodes()
            if command.rotation.is_done:
                return fingerprint(load_certificate(command.certificate_pem.decode()))

    async def _wait_for_all_nodes(self) -> list[str]:
        """Wait until every node has applied the current rotation step, and return their IDs.

        Raises KeyRoundRefused.
        """
        nodes, index = sorted(self._fsm.state.nodes), self._fsm.index
        failed: dict[str, str] = {}

        async def ask(node_id: str) -> None:
            try:
                await self._channel.call(node_id, SERVICE, {"index": index}, timeout_s=_TIMEOUT_S)
            except PeerError as error:
                failed[node_id] = str(error).removeprefix(f"{node_id}: ")

        async with trio.open_nursery() as nursery:
            for node_id in nodes:
                nursery.start_soon(ask, node_id)
        if failed:
            reasons = "; ".join(f"{node_id}: {reason}" for node_id, reason in sorted(failed.items()))
            raise KeyRoundRefused(
                f"the CA is not replaced yet, because a node that missed it would be locked out: {reasons}. Bring"
                " these nodes back, or remove them with `hivemind node rm NAME --force`, and repeat the command"
            )
        return nodes

    async def _handle_apply_step_request(self, peer: str, body: Any) -> dict[str, str]:
        try:
            index = msgspec.convert(body, dict[str, int])["index"]
        except (msgspec.ValidationError, KeyError) as error:
            raise PeerRefusal("invalid", f"expected an index: {error}") from error
        await self._fsm.watch.wait_past_index(index - 1)
        try:
            await self._apply_current_step()
        except (CertificateInvalid, OSError) as error:
            raise PeerRefusal("unavailable", str(error)) from error
        return {}

    async def run(self) -> None:
        """Apply rotation steps to this node's identity until cancelled. Raises CertificateInvalid or OSError."""
        while True:
            cluster = self._fsm.state.cluster
            await self._apply_current_step()
            await self._fsm.wait_for_change(cluster=cluster)

    async def _apply_current_step(self) -> None:
        async with self._changing:
            cluster, identity = self._fsm.state.cluster, self._keeper.identity
            if cluster is None or cluster.ca_rotation is None or cluster.ca_step < identity.ca_step:
                return
            if cluster.ca_step > identity.ca_step:
                trusted = cluster.trusted_ca_pems
                dropped = (fingerprint(load_certificate(pem)) for pem in identity.ca_pems if pem not in trusted)
                changed = await self._keeper.change(
                    ca_step=cluster.ca_step,
                    ca_pems=trusted,
                    certificate_pem=reissue_certificate(identity, cluster, self._now_s()),
                    earlier_fingerprints=(*identity.earlier_fingerprints, *dropped),
                )
                self._channel.use(changed)
                log.info("ca_step_taken", step=cluster.ca_step, ca=fingerprint(load_certificate(trusted[0])))
            await self.renew_api()
