"""Rotate the member key, the master encryption key that all nodes share, without downtime.

The coordinating node first sends the new key to all nodes. It then proposes one command that re-encrypts everything
that the old key protects. Each node then activates the new key once it finds that, in its copy of the state, the CA's
private key is encrypted with that key. A node that was unreachable fetches the new key from another member. Nodes keep
old keys, to decrypt older backups and values that were encrypted during the rotation.
"""

import secrets
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import structlog
import trio
from msgspec import Struct
from nacl.exceptions import CryptoError
from nacl.secret import Aead, SecretBox

from api.deps import KeyRoundRefused
from consensus.commands import RotateMemberKey
from consensus.log.feature_levels import COMMANDS_SINCE
from consensus.model.node import NodeStatus
from consensus.outcomes import Refusal, refuse_feature_level
from consensus.queries.security import encrypted_values
from consensus.replica.proposer import UserCommandProposer
from consensus.replica.state_machine import StateMachine, WrittenRows
from hivemind.credentials.data_keys import new_data_key
from hivemind.credentials.identity_store import IdentityStore
from hivemind.credentials.sealing import MemberKeys, fingerprint, seal, unseal
from hivemind.peer.channel import PeerChannel
from runtime.peers.errors import PeerError, PeerRefusal

log = structlog.get_logger()

ADD_SERVICE = "member_key.add"
FETCH_SERVICE = "member_key.fetch"
MAX_MEMBER_KEYS = 8
_TIMEOUT_S = 5.0
_RETRY_S = 5.0


class _MemberKeysMessage(Struct, frozen=True):
    keys: tuple[bytes, ...]


class MemberKeyRotator:
    """Coordinates member key rotations, and keeps this node's member keys up to date.

    It serves the peer services `ADD_SERVICE` and `FETCH_SERVICE`. `run` keeps this node's keys in sync with the
    replicated state.

    Args:
        now_s: returns the Unix time.
    """

    def __init__(
        self,
        keeper: IdentityStore,
        fsm: StateMachine,
        proposer: UserCommandProposer,
        channel: PeerChannel,
        now_s: Callable[[], float],
    ) -> None:
        self._keeper = keeper
        self._fsm = fsm
        self._proposer = proposer
        self._channel = channel
        self._now_s = now_s
        self._changing = trio.Lock()
        self._written = trio.Event()
        channel.serve(ADD_SERVICE, self._handle_add_keys)
        channel.serve(FETCH_SERVICE, self._handle_fetch_keys)

    async def rotate(self) -> str:
        """Rotate the member key, and return the new key's fingerprint. This node uses the new key from then on.

        Raises:
            KeyRoundRefused: a node did not accept the key, or is too old. The old key stays in use.
            ConsensusError: there is no leader.
        """
        state, needed = self._fsm.state, COMMANDS_SINCE[RotateMemberKey]
        if state.feature_level < needed:
            raise KeyRoundRefused(refuse_feature_level(state.feature_level, needed).message)
        key = secrets.token_bytes(SecretBox.KEY_SIZE)
        # First check that all nodes respond, because the key of a failed attempt would evict an older key.
        await self._call_all_nodes(FETCH_SERVICE, {})
        await self._call_all_nodes(ADD_SERVICE, {"keys": [key]})
        state, old = self._fsm.state, self._keeper.identity.member_keys
        successors = {}
        for value in [
            value
            for row in encrypted_values.list_rows_with_encryption(state)
            for value in encrypted_values.list_encrypted_values(row)
        ]:
            try:
                successors[value] = seal(unseal(value, *old), key)
            except CryptoError:
                # The value comes from a backup that was restored without its cluster's keys.
                continue
        data_key = new_data_key(secrets.token_bytes(Aead.KEY_SIZE), MemberKeys(lambda: [key]), self._now_s())
        outcome = (await self._proposer.propose(RotateMemberKey(successors, data_key))).outcome
        if isinstance(outcome, Refusal):
            raise KeyRoundRefused(outcome.message)
        # Switch now instead of waiting for `run`: the caller may encrypt new secrets next, and the old key must not be
        # able to decrypt them.
        await self.sync_member_key()
        return fingerprint(key)

    async def _call_all_nodes(self, service: str, body: Any) -> None:
        """Call `service` on all nodes, and raise KeyRoundRefused if any call fails.

        Nodes that are lost or have left are skipped. They fetch the key when they return.
        """
        away = (NodeStatus.LOST, NodeStatus.LEFT)
        failed: dict[str, str] = {}

        async def ask(node_id: str) -> None:
            try:
                await self._channel.call(node_id, service, body, timeout_s=_TIMEOUT_S)
            except PeerError as error:
                failed[node_id] = str(error).removeprefix(f"{node_id}: ")

        async with trio.open_nursery() as nursery:
            for node in self._fsm.state.nodes.values():
                if node.status not in away:
                    nursery.start_soon(ask, node.id)
        if failed:
            reasons = "; ".join(f"{node_id}: {reason}" for node_id, reason in sorted(failed.items()))
            raise KeyRoundRefused(f"the key was not replaced, because nodes did not accept the new one: {reasons}")

    async def _handle_add_keys(self, peer: str, body: Any) -> dict[str, str]:
        try:
            keys = msgspec.convert(body, _MemberKeysMessage).keys
        except msgspec.ValidationError as error:
            raise PeerRefusal("invalid", str(error)) from error
        await self._store_member_keys(keys)
        return {}

    async def _handle_fetch_keys(self, peer: str, body: Any) -> dict[str, Any]:
        return {"keys": list(self._keeper.identity.member_keys)}

    async def _store_member_keys(self, keys: Sequence[bytes]) -> None:
        async with self._changing:
            identity = self._keeper.identity
            others = dict.fromkeys((*keys, *identity.other_member_keys))
            others.pop(identity.member_key, None)
            if (kept := tuple(others)[: MAX_MEMBER_KEYS - 1]) != identity.other_member_keys:
                await self._keeper.change(other_member_keys=kept)

    async def run(self) -> None:
        """Keep this node's member key in sync with the replicated state, until cancelled."""
        self._fsm.add_write_listener(self._on_state_written)
        try:
            while True:
                self._written = trio.Event()
                if await self.sync_member_key():
                    await self._written.wait()
                else:
                    with trio.move_on_after(_RETRY_S):
                        await self._written.wait()
        finally:
            self._fsm.remove_write_listener(self._on_state_written)

    def _on_state_written(self, written: WrittenRows | None) -> None:
        if written is None or ("cluster", "") in written:
            self._written.set()

    async def sync_member_key(self) -> bool:
        """Switch to the member key that the replicated state needs, fetching it from peers if necessary.

        Returns False if no reachable member has it.
        """
        cluster = self._fsm.state.cluster
        if cluster is None or await self._activate_key_that_decrypts(cluster.ca_key_sealed):
            return True
        for node_id in sorted(self._fsm.state.nodes):
            if node_id == self._keeper.identity.node_id:
                continue
            try:
                answer = await self._channel.call(node_id, FETCH_SERVICE, {}, timeout_s=_TIMEOUT_S)
                await self._store_member_keys(msgspec.convert(answer, _MemberKeysMessage).keys)
            except (PeerError, msgspec.ValidationError) as error:
                log.info("member_key_not_fetched", node=node_id, reason=str(error))
            if await self._activate_key_that_decrypts(cluster.ca_key_sealed):
                return True
        return False

    async def _activate_key_that_decrypts(self, value: bytes) -> bool:
        """Make the key that decrypts `value` the active key. Return False if this node does not have it."""
        async with self._changing:
            keys = self._keeper.identity.member_keys
            for key in keys:
                try:
                    unseal(value, key)
                except CryptoError:
                    continue
                if key != keys[0]:
                    others = tuple(other for other in keys if other != key)
                    await self._keeper.change(member_key=key, other_member_keys=others)
                    log.info("member_key_changed", key=fingerprint(key))
                return True
        return False
