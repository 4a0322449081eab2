"""Proposals from any node to the leader: the `Submit` of `consensus.replica.proposer`, over the peer channel."""

from __future__ import annotations

from typing import Any, Protocol

import msgspec
import trio
from msgspec import Struct

from consensus.log.entry import MAX_ENTRY_BYTES
from consensus.raft import Leadership, NotLeader, OutcomeUnknown, RaftError, RaftNode, StorageFull
from consensus.replica.proposer import NotAccepted
from runtime.peers.errors import PeerError, PeerRefusal

SERVICE = "raft.propose"
MAX_PIECES = 1024
LEADER_CHANGE_WAIT_S = 0.2
"""A planned change of leaders is over by then. For an unplanned one, the proposer waits and tries again."""


class _Calls(Protocol):
    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float) -> Any: ...


class _Request(Struct, frozen=True):
    pieces: list[bytes]
    timeout_s: float


class Forwarding:
    """Has the pieces of an entry committed: by this node where it leads, else by the leader."""

    def __init__(self, raft: RaftNode, calls: _Calls) -> None:
        self._raft = raft
        self._calls = calls

    async def submit(self, pieces: list[bytes], timeout_s: float) -> None:
        """Returns when the pieces are committed. If a node refuses them and another becomes leader, asks that one.

        Raises:
            NotAccepted: they are not committed; if it is `ambiguous`, they may still be.
        """
        deadline_s = trio.current_time() + timeout_s
        while True:
            seen = self._raft.leadership
            try:
                await self._try(seen.leader_id, pieces, max(0.0, deadline_s - trio.current_time()))
            except NotAccepted as error:
                if error.ambiguous or not await self._leader_changes(seen, deadline_s):
                    raise
            else:
                return

    async def _try(self, leader_id: str | None, pieces: list[bytes], timeout_s: float) -> None:
        if leader_id in (None, self._raft.node_id):
            # Without a leader this fails, and the error says whether this node's full disk is the cause.
            await self._propose(pieces, timeout_s)
            return
        try:
            await self._calls.call(leader_id, SERVICE, {"pieces": pieces, "timeout_s": timeout_s}, timeout_s=timeout_s)
        except PeerRefusal as error:
            raise NotAccepted(error.message, ambiguous=error.code != "not_leader") from error
        except PeerError as error:
            raise NotAccepted(str(error), ambiguous=getattr(error, "ambiguous", True)) from error

    async def _leader_changes(self, seen: Leadership, deadline_s: float) -> bool:
        """Whether the leader is no longer that of `seen`, now or within `LEADER_CHANGE_WAIT_S`."""
        with trio.move_on_at(min(deadline_s, trio.current_time() + LEADER_CHANGE_WAIT_S)):
            while self._raft.leadership.leader_id == seen.leader_id:
                await self._raft.wait_leadership(self._raft.leadership)
            return True
        return False

    async def submit_here(self, pieces: list[bytes], timeout_s: float) -> None:
        """As `submit`, but fails where this node does not lead: the orchestrator's plans end with its leadership."""
        await self._propose(pieces, timeout_s)

    async def serve(self, peer: str, body: Any) -> dict[str, Any]:
        """Answers other nodes' `submit`; registered as `SERVICE`.

        Raises:
            PeerRefusal: ``not_leader`` (nothing was proposed) or ``unknown`` (the pieces may still be committed).
        """
        try:
            asked = msgspec.convert(body, _Request)
        except msgspec.ValidationError as error:
            raise PeerRefusal("not_leader", f"not a proposal: {error}") from error
        if len(asked.pieces) > MAX_PIECES or any(len(piece) > MAX_ENTRY_BYTES for piece in asked.pieces):
            raise PeerRefusal("not_leader", f"a proposal has at most {MAX_PIECES} pieces of {MAX_ENTRY_BYTES} bytes")
        try:
            await self._propose(asked.pieces, asked.timeout_s)
        except NotAccepted as error:
            raise PeerRefusal("unknown" if error.ambiguous else "not_leader", str(error)) from error
        # The peer answers its client when its own replica has applied the entry, so it must learn of the commit soon.
        self._raft.send_commit(peer)
        return {}

    async def _propose(self, pieces: list[bytes], timeout_s: float) -> None:
        for number, piece in enumerate(pieces):
            try:
                await self._raft.propose(piece, timeout_s=timeout_s)
            except NotLeader as error:
                raise NotAccepted(str(error), ambiguous=number > 0) from error
            except OutcomeUnknown as error:
                raise NotAccepted(str(error), ambiguous=True) from error
            except StorageFull as error:
                raise NotAccepted(str(error), ambiguous=number > 0, storage_full=True) from error
            except RaftError as error:
                raise NotAccepted(str(error), ambiguous=False) from error
