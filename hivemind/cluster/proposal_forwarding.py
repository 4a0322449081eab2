"""Forwards Raft proposals from any node to the leader over the peer channel (node-to-node RPC).

This implements the `Submit` interface of `consensus.replica.proposer`.
"""

from typing import Any, Protocol

import msgspec
import trio
from msgspec import Struct

from consensus.log.entry import MAX_ENTRY_BYTES
from consensus.raft import LeadershipStatus, NotLeader, OutcomeUnknown, RaftError, RaftNode, StorageFull
from consensus.replica.proposer import NotAccepted
from runtime.peers.errors import PeerError, PeerRefusal

SERVICE = "raft.propose"
BATCH_SERVICE = "raft.propose_batch"
"""The RPC that proposes several entries at once. Nodes below feature level 4 do not have it.

Batching pays off because a call costs both nodes more than an entry does.
"""
MAX_CHUNKS = 1024
BATCH_ENTRIES, BATCH_BYTES = 256, 512 * 1024
LEADER_CHANGE_WAIT_S = 0.2
"""How long to wait for a new leader after a rejection.

A planned leadership transfer finishes within this time. After an unplanned change, the proposer waits and retries.
"""


class _PeerCaller(Protocol):
    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float) -> Any: ...


class _ProposalRequest(Struct, frozen=True):
    pieces: list[bytes]
    timeout_s: float


class _ProposalFailure(Struct, frozen=True):
    """The reason why an entry of a batch was not committed. If `ambiguous` is set, it may still be committed."""

    message: str
    ambiguous: bool


class _ForwardedEntryBatch:
    """The entries submitted to one leader in one iteration of the event loop, sent by the first entry's task.

    Attributes:
        failures: the result for each entry, valid once `over` is set. None means that nothing was proposed, and each
            task must send its own entry.
    """

    def __init__(self, leader_id: str, entry: bytes, deadline_s: float) -> None:
        self.leader_id = leader_id
        self.entries = [entry]
        self.deadline_s = deadline_s
        self.failures: list[_ProposalFailure | None] | None = None
        self.over = trio.Event()
        self._bytes = len(entry)

    def add(self, leader_id: str, entry: bytes, deadline_s: float) -> bool:
        """Add an entry to the batch.

        Return False if it does not fit, is for another leader, or has an earlier deadline.
        """
        if leader_id != self.leader_id or deadline_s < self.deadline_s:
            return False
        if len(self.entries) >= BATCH_ENTRIES or self._bytes + len(entry) > BATCH_BYTES:
            return False
        self.entries.append(entry)
        self._bytes += len(entry)
        return True


def _describe_call_error(error: PeerError) -> _ProposalFailure:
    if isinstance(error, PeerRefusal):
        return _ProposalFailure(error.message, ambiguous=error.code != "not_leader")
    return _ProposalFailure(str(error), ambiguous=getattr(error, "ambiguous", True))


def _parse_proposal_request(body: Any) -> _ProposalRequest:
    """Parse and validate a proposal request. Raises `PeerRefusal` if it is invalid."""
    try:
        asked = msgspec.convert(body, _ProposalRequest)
    except msgspec.ValidationError as error:
        raise PeerRefusal("not_leader", f"not a proposal: {error}") from error
    if len(asked.pieces) > MAX_CHUNKS or any(len(piece) > MAX_ENTRY_BYTES for piece in asked.pieces):
        raise PeerRefusal("not_leader", f"a proposal has at most {MAX_CHUNKS} pieces of {MAX_ENTRY_BYTES} bytes")
    return asked


class ProposalForwarder:
    """Gets an entry's chunks committed: locally if this node is the leader, and otherwise through the leader."""

    def __init__(self, raft: RaftNode, calls: _PeerCaller) -> None:
        self._raft = raft
        self._calls = calls
        self._gathering: _ForwardedEntryBatch | None = None

    async def submit(self, pieces: list[bytes], timeout_s: float) -> None:
        """Propose an entry's chunks, and wait until they are committed.

        If a node rejects them and another node becomes the leader, retry with the new leader.

        Raises:
            NotAccepted: the chunks were not committed. If the error is `ambiguous`, they may still be.
        """
        deadline_s = trio.current_time() + timeout_s
        while True:
            seen = self._raft.leadership
            try:
                if seen.leader_id is None or seen.leader_id == self._raft.node_id:
                    # Without a leader this fails, and the error says whether this node's full disk is the cause.
                    await self._propose_to_local_raft(pieces, timeout_s)
                elif len(pieces) > 1 or not await self._send_in_batch(seen.leader_id, pieces[0], deadline_s):
                    await self._send_unbatched(seen.leader_id, pieces, deadline_s)
            except NotAccepted as error:
                if error.ambiguous or not await self._wait_for_leader_change(seen, deadline_s):
                    raise
                timeout_s = max(0.0, deadline_s - trio.current_time())
            else:
                return

    async def _send_unbatched(self, leader_id: str, pieces: list[bytes], deadline_s: float) -> None:
        try:
            await self._call(leader_id, SERVICE, pieces, deadline_s)
        except PeerError as error:
            failure = _describe_call_error(error)
            raise NotAccepted(failure.message, ambiguous=failure.ambiguous) from error

    async def _send_in_batch(self, leader_id: str, entry: bytes, deadline_s: float) -> bool:
        """Commit `entry` in a batch with other entries. Return False if it was not proposed and must be sent alone.

        Raises `NotAccepted` if the proposal fails.
        """
        batch = self._gathering
        if batch is not None and batch.add(leader_id, entry, deadline_s):
            number = len(batch.entries) - 1
            await batch.over.wait()
        else:
            batch, number = _ForwardedEntryBatch(leader_id, entry, deadline_s), 0
            try:
                await self._collect_batch_entries(batch)
                if len(batch.entries) > 1:
                    await self._send_batch(batch)
            finally:
                batch.over.set()
        if batch.failures is None:
            return False
        if (failure := batch.failures[number]) is not None:
            raise NotAccepted(failure.message, ambiguous=failure.ambiguous)
        return True

    async def _collect_batch_entries(self, batch: _ForwardedEntryBatch) -> None:
        self._gathering = batch
        try:
            await trio.lowlevel.checkpoint()
        finally:
            if self._gathering is batch:
                self._gathering = None

    async def _send_batch(self, batch: _ForwardedEntryBatch) -> None:
        count = len(batch.entries)
        # The default result, if this task is cancelled or the response has the wrong length. The other tasks then
        # retry.
        batch.failures = [_ProposalFailure(f"no response from {batch.leader_id}", ambiguous=True)] * count
        try:
            answer = await self._call(batch.leader_id, BATCH_SERVICE, batch.entries, batch.deadline_s)
            failures = msgspec.convert(answer, list[_ProposalFailure | None])
        except PeerError as error:
            is_older = isinstance(error, PeerRefusal) and error.code == "unknown_service"
            batch.failures = None if is_older else [_describe_call_error(error)] * count
        except msgspec.ValidationError as error:
            batch.failures = [
                _ProposalFailure(f"invalid response from {batch.leader_id}: {error}", ambiguous=True)
            ] * count
        else:
            if len(failures) == count:
                batch.failures = failures

    async def _call(self, leader_id: str, service: str, pieces: list[bytes], deadline_s: float) -> Any:
        timeout_s = max(0.0, deadline_s - trio.current_time())
        body = {"pieces": pieces, "timeout_s": timeout_s}
        return await self._calls.call(leader_id, service, body, timeout_s=timeout_s)

    async def _wait_for_leader_change(self, seen: LeadershipStatus, deadline_s: float) -> bool:
        """Wait until the leader differs from `seen.leader_id`, and return whether it changed.

        Waits for at most `LEADER_CHANGE_WAIT_S`.
        """
        with trio.move_on_at(min(deadline_s, trio.current_time() + LEADER_CHANGE_WAIT_S)):
            while self._raft.leadership.leader_id == seen.leader_id:
                await self._raft.wait_leadership_change(self._raft.leadership)
            return True
        return False

    async def submit_without_forwarding(self, pieces: list[bytes], timeout_s: float) -> None:
        """Propose an entry's chunks to this node's own Raft log, and wait until they are committed.

        Fail if this node is not the leader.

        The orchestrator uses this, because its plans are valid only while this node leads.
        """
        await self._propose_to_local_raft(pieces, timeout_s)

    async def serve_forwarded_proposal(self, peer: str, body: Any) -> dict[str, Any]:
        """Handle a proposal forwarded by another node's `submit`. Registered as `SERVICE`.

        Raises:
            PeerRefusal: ``not_leader`` (nothing was proposed) or ``unknown`` (the chunks may still be committed).
        """
        asked = _parse_proposal_request(body)
        try:
            await self._propose_to_local_raft(asked.pieces, asked.timeout_s)
        except NotAccepted as error:
            raise PeerRefusal("unknown" if error.ambiguous else "not_leader", str(error)) from error
        # Send the commit index now, because the peer responds to its client only after it has applied the entry.
        self._raft.send_commit(peer)
        return {}

    async def serve_forwarded_batch(self, peer: str, body: Any) -> Any:
        """Handle a batch of forwarded entries, and return a `_ProposalFailure` or None for each.

        Each item of the request is a whole entry. Registered as `BATCH_SERVICE`.

        Raises:
            PeerRefusal: ``not_leader``; nothing was proposed.
        """
        asked = _parse_proposal_request(body)
        try:
            outcomes = await self._raft.propose_batch(asked.pieces, timeout_s=asked.timeout_s)
        except RaftError as error:
            raise PeerRefusal("not_leader", str(error)) from error
        self._raft.send_commit(peer)
        failures = [
            _ProposalFailure(str(outcome), isinstance(outcome, OutcomeUnknown))
            if isinstance(outcome, RaftError)
            else None
            for outcome in outcomes
        ]
        return msgspec.to_builtins(failures)

    async def _propose_to_local_raft(self, pieces: list[bytes], timeout_s: float) -> None:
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
