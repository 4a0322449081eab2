"""RPCs to the Raft leader that abort when the leader changes, and use a relay if the direct link is broken.

A machine that loses power does not close its connections. The other nodes elect a new leader after about a second, but
calls to the old leader would otherwise wait several seconds for their timeouts, and block all of this node's writes.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
import trio

from consensus.raft import RaftNode
from hivemind.peer.channel import PeerChannel
from runtime.peers.errors import PeerError, PeerRefusal, PeerUnreachable

RELAY_SERVICE = "relay"
FORMER_LEADER_GRACE_S = 0.05
"""How long to keep waiting for a former leader. After a planned transfer, its responses are still in flight."""


class LeaderReplaced(PeerUnreachable):
    """A call was abandoned because another node became the leader. The former leader may have handled it."""


class _RelayRequest(msgspec.Struct, frozen=True):
    to: str
    service: str
    body: Any
    timeout_s: float


class LeaderCalls:
    """Makes RPCs to the leader. They abort on a leader change only while `run` is running."""

    def __init__(self, raft: RaftNode, channel: PeerChannel) -> None:
        self._raft = raft
        self._channel = channel
        self._called: dict[trio.CancelScope, str] = {}

    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float) -> Any:
        """Make an RPC to the current leader over the peer channel.

        Raises `PeerError`, including `LeaderReplaced` if the leader changes.
        """
        with self.abort_if_replaced(node_id):
            if (relay := self._raft.find_relay(node_id)) is None:
                return await self._channel.call(node_id, service, body, timeout_s=timeout_s)
            request = {"to": node_id, "service": service, "body": body, "timeout_s": timeout_s}
            return await self._channel.call(relay, RELAY_SERVICE, request, timeout_s=timeout_s)

    @contextmanager
    def abort_if_replaced(self, leader_id: str) -> Iterator[None]:
        """Cancel the block and raise `LeaderReplaced` if another node becomes the leader."""
        with trio.CancelScope() as scope:
            self._called[scope] = leader_id
            try:
                yield
            finally:
                del self._called[scope]
        if scope.cancelled_caught:
            raise LeaderReplaced(leader_id, "another node is the leader now", ambiguous=True)

    async def serve_relay(self, peer: str, body: Any) -> Any:
        """Relay a Raft call for a node that has no link to the leader. Registered as `RELAY_SERVICE`.

        Raises:
            PeerRefusal: the leader's own rejection, ``not_leader`` (the call was not delivered) or ``unknown`` (it may
                have been delivered).
        """
        try:
            asked = msgspec.convert(body, _RelayRequest)
        except msgspec.ValidationError as error:
            raise PeerRefusal("not_leader", f"not a call to relay: {error}") from error
        # Other services cannot be relayed, because they depend on the caller's identity.
        if not asked.service.startswith("raft."):
            raise PeerRefusal("not_leader", f"the service {asked.service} is not relayed")
        try:
            return await self._channel.call(asked.to, asked.service, asked.body, timeout_s=asked.timeout_s)
        except PeerRefusal:
            raise
        except PeerError as error:
            raise PeerRefusal("unknown" if getattr(error, "ambiguous", True) else "not_leader", str(error)) from error

    async def run(self) -> None:
        """Abort the calls to a former leader whenever another node takes over. Runs until cancelled.

        While no leader is known, calls continue, because the old leader may only be slow.
        """
        seen = self._raft.leadership
        while True:
            seen = await self._raft.wait_leadership_change(seen)
            for scope, node_id in self._called.items():
                if seen.leader_id not in (None, node_id):
                    scope.deadline = min(scope.deadline, trio.current_time() + FORMER_LEADER_GRACE_S)
