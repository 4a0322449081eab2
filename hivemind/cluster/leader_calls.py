"""Calls to the leader, which end when another node leads, and go through a relay if the link to it is broken.

A machine that loses power closes no connection. The others elect a new leader after about a second, and calls to the
old one would wait for their timeouts of several seconds, with all writes of this node behind them.
"""

from __future__ import annotations

from typing import Any

import msgspec
import trio

from consensus.raft import RaftNode
from hivemind.peer.channel import PeerChannel
from runtime.peers.errors import PeerError, PeerRefusal, PeerUnreachable

RELAY_SERVICE = "relay"
LAST_ANSWERS_S = 0.05
"""How long a former leader may still answer. After a planned change, its answers are on their way."""


class LeaderReplaced(PeerUnreachable):
    """A call was given up, because another node leads now. The former leader may have handled it."""


class _Relayed(msgspec.Struct, frozen=True):
    to: str
    service: str
    body: Any
    timeout_s: float


class LeaderCalls:
    """Calls end early only while `run` is in progress."""

    def __init__(self, raft: RaftNode, channel: PeerChannel) -> None:
        self._raft = raft
        self._channel = channel
        self._called: dict[trio.CancelScope, str] = {}

    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float) -> Any:
        """As `PeerChannel.call`, for the node that leads now. Also raises LeaderReplaced."""
        with trio.CancelScope() as scope:
            self._called[scope] = node_id
            try:
                if (relay := self._raft.find_relay(node_id)) is None:
                    return await self._channel.call(node_id, service, body, timeout_s=timeout_s)
                request = {"to": node_id, "service": service, "body": body, "timeout_s": timeout_s}
                return await self._channel.call(relay, RELAY_SERVICE, request, timeout_s=timeout_s)
            finally:
                del self._called[scope]
        raise LeaderReplaced(node_id, "another node is the leader now", ambiguous=True)

    async def serve_relay(self, peer: str, body: Any) -> Any:
        """Make a call of the log for a node that has no link to the leader; registered as `RELAY_SERVICE`.

        Raises:
            PeerRefusal: the leader's own, ``not_leader`` (it was not delivered) or ``unknown`` (it may have been).
        """
        try:
            asked = msgspec.convert(body, _Relayed)
        except msgspec.ValidationError as error:
            raise PeerRefusal("not_leader", f"not a call to relay: {error}") from error
        # Other services depend on who calls them.
        if not asked.service.startswith("raft."):
            raise PeerRefusal("not_leader", f"the service {asked.service} is not relayed")
        try:
            return await self._channel.call(asked.to, asked.service, asked.body, timeout_s=asked.timeout_s)
        except PeerRefusal:
            raise
        except PeerError as error:
            raise PeerRefusal("unknown" if getattr(error, "ambiguous", True) else "not_leader", str(error)) from error

    async def run(self) -> None:
        """Until cancelled. While no leader is known, calls go on: the old one may only be slow."""
        seen = self._raft.leadership
        while True:
            seen = await self._raft.wait_leadership(seen)
            for scope, node_id in self._called.items():
                if seen.leader_id not in (None, node_id):
                    scope.deadline = min(scope.deadline, trio.current_time() + LAST_ANSWERS_S)
