"""Proposes commands to the Raft leader from any node, with retries and exactly-once semantics.

A proposal returns once this node's own replica has applied the command, so a client reads its own writes on the node
that it wrote to. All attempts carry the same command id, so retrying is safe.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.apply.request_checks import OVERTAKEN
from consensus.commands import AnyCommand, Batch
from consensus.log.entry import CommandId, Entry, encode_and_verify_decodable
from consensus.log.errors import OutcomeUnknown, StorageFull, Unavailable
from consensus.log.feature_levels import PREMISES, compute_required_feature_level
from consensus.model.request_origin import Guard, Origin
from consensus.outcomes import AnyOutcome, Refusal, invalid, refuse_feature_level
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State

log = structlog.get_logger()

MAX_OUTSTANDING = 1024
RETRY_PAUSE_S = 0.05
_NO_OP_ORIGIN = Origin(user_id="", address="", action="", premises=(Guard("apps", "", "void"),))
"""A request origin whose precondition always fails, so that its entry is refused (`OVERTAKEN`) and changes nothing."""


class CommittedCommand(Struct, frozen=True):
    """The outcome of a command, and the log index at which it was applied.

    Refused commands are in the log too. Two kinds are refused without being proposed: commands that some nodes are too
    old to apply, and commands that could not be decoded.

    `state` is the state right after the entry. It is set only for users' commands, because a long-lived background task
    would pin it in memory.
    """

    index: int
    outcome: AnyOutcome
    state: State | None = None


class Proposer(Protocol):
    """The interface through which the API, the orchestrator and the agent change the replicated state."""

    async def propose(self, command: AnyCommand, *, timeout_s: float = 10.0) -> CommittedCommand:
        """Propose `command`, and return once this node has applied it.

        Raises:
            Unavailable: there was no leader. The command was not applied.
            OutcomeUnknown: `timeout_s` passed after the command was sent.
        """
        ...


class UserCommandProposer(Protocol):
    """A `Proposer` for commands issued by users. `origin` identifies the user and the request.

    If the callback `still_leads` is given, the command is never forwarded to another leader. It is appended to this
    node's own log, provided that the callback returns True. If the entry does not commit, the outcome is the
    `OVERTAKEN` refusal. Using `still_leads` requires cluster feature level 8.
    """

    async def propose(
        self,
        command: AnyCommand,
        *,
        timeout_s: float = 10.0,
        origin: Origin | None = None,
        still_leads: Callable[[], bool] | None = None,
    ) -> CommittedCommand: ...


class NotAccepted(Exception):
    """One attempt to submit a command failed. If `ambiguous`, the command may still be applied later."""

    def __init__(self, message: str, *, ambiguous: bool, storage_full: bool = False) -> None:
        super().__init__(message)
        self.ambiguous = ambiguous
        self.storage_full = storage_full


Submit = Callable[[list[bytes], float], Awaitable[None]]
"""Sends encoded log entries to the leader, with a timeout in seconds, and waits until they are committed.

Raises `NotAccepted`.
"""


def _encode_or_refuse(entry: Entry) -> list[bytes] | Refusal:
    """Encode a command as log entries, or return a refusal if the encoding would not be decodable."""
    try:
        return encode_and_verify_decodable(entry)
    except ValueError as error:
        if entry.origin is None:
            log.error("command_not_proposed", command=type(entry.command).__name__, reason=str(error))
        return invalid(str(error))


class _PendingProposal:
    def __init__(self, *, wants_state: bool) -> None:
        self.wants_state = wants_state
        self.answered: trio.Event | None = None
        """Created only when needed: on the leader, the outcome is already there when the attempt returns."""
        self.answer: CommittedCommand | None = None


class ClusterProposer:
    """A `Proposer` that retries `submit` until the local replica has applied the command, or time runs out.

    Args:
        fsm: this node's replica, which reports the outcomes.
        submit: makes one attempt, at the current leader.
        submit_here: makes one attempt on this node's own log, without forwarding to another leader. It must queue the
            entry without yielding.
        session: an id that is unique to each run of the daemon.
        leader_wait_s: how long to wait for a leader before raising `Unavailable`.
    """

    def __init__(
        self,
        fsm: StateMachine,
        submit: Submit,
        *,
        session: str,
        leader_wait_s: float = 5.0,
        submit_here: Submit | None = None,
    ) -> None:
        self._fsm = fsm
        self._submit = submit
        self._submit_here = submit_here
        self._session = session
        self._leader_wait_s = leader_wait_s
        self._last_number = 0
        self._waiters: dict[int, _PendingProposal] = {}
        """Pending proposals by command number, in ascending order."""
        self._slots = trio.Semaphore(MAX_OUTSTANDING)
        fsm.add_outcome_listener(self._on_outcome)

    def _on_outcome(self, command_id: CommandId, index: int, outcome: AnyOutcome) -> None:
        if command_id.session != self._session:
            return
        waiter = self._waiters.get(command_id.number)
        if waiter is not None and waiter.answer is None:
            waiter.answer = CommittedCommand(index, outcome, self._fsm.state if waiter.wants_state else None)
            if waiter.answered is not None:
                waiter.answered.set()

    async def propose(
        self,
        command: AnyCommand,
        *,
        timeout_s: float = 10.0,
        origin: Origin | None = None,
        still_leads: Callable[[], bool] | None = None,
    ) -> CommittedCommand:
        level, agreed = compute_required_feature_level(command, origin), self._fsm.state.feature_level
        if level > agreed:
            return CommittedCommand(self._fsm.index, refuse_feature_level(agreed, level))
        # Avoid `async with`, which costs an event loop iteration even if a slot is free.
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._slots.value:
            self._slots.acquire_nowait()
        else:
            await self._slots.acquire()
        self._last_number += 1
        number = self._last_number
        waiter = self._waiters[number] = _PendingProposal(wants_state=origin is not None)
        try:
            entry = Entry(
                id=CommandId(self._session, number),
                answered_below=next(iter(self._waiters)),
                time_s=clock.now_s(),
                command=command,
                origin=origin,
                level=level,
            )
            pieces = _encode_or_refuse(entry)
            if isinstance(pieces, Refusal):
                await trio.lowlevel.checkpoint()
                return CommittedCommand(self._fsm.index, pieces)
            if still_leads is not None:
                return await self._propose_without_forwarding(waiter, entry, pieces, timeout_s, still_leads)
            return await self._retry_until_applied(waiter, pieces, timeout_s)
        finally:
            del self._waiters[number]
            self._slots.release()

    async def _propose_without_forwarding(
        self,
        waiter: _PendingProposal,
        entry: Entry,
        pieces: list[bytes],
        timeout_s: float,
        still_leads: Callable[[], bool],
    ) -> CommittedCommand:
        # Multi-entry commands are rejected, because the term could change between two of their entries.
        if self._submit_here is None or len(pieces) > 1 or not still_leads():
            return CommittedCommand(self._fsm.index, OVERTAKEN)
        start_s = trio.current_time()
        try:
            await self._submit_here(pieces, timeout_s)
        except NotAccepted as error:
            if waiter.answer is None and not error.ambiguous:
                return CommittedCommand(self._fsm.index, OVERTAKEN)
        if waiter.answer is not None:
            return waiter.answer
        # Resolve the unknown outcome by proposing a no-op with the same id to the next leader. Whichever of the two
        # entries comes first in the log decides the outcome.
        void = replace(entry, command=Batch(commands=[]), origin=_NO_OP_ORIGIN, level=PREMISES)
        return await self._retry_until_applied(waiter, encode_and_verify_decodable(void), timeout_s, sent_at_s=start_s)

    async def _retry_until_applied(
        self, waiter: _PendingProposal, pieces: list[bytes], timeout_s: float, *, sent_at_s: float | None = None
    ) -> CommittedCommand:
        """Retry the submission until the command has an outcome.

        `sent_at_s` is the start time of an earlier attempt whose outcome is unknown, if there was one.
        """
        start_s = trio.current_time() if sent_at_s is None else sent_at_s
        deadline_s = start_s + timeout_s
        ambiguous, problem, storage_full = sent_at_s is not None, "no answer", False
        while waiter.answer is None and (now_s := trio.current_time()) < deadline_s:
            if not ambiguous and now_s - start_s > self._leader_wait_s:
                break
            try:
                await self._submit(pieces, deadline_s - now_s)
            except NotAccepted as error:
                ambiguous, problem, storage_full = ambiguous or error.ambiguous, str(error), error.storage_full
                pause_s = RETRY_PAUSE_S
            else:
                # The leader has committed the entry, and this node will apply it soon.
                ambiguous, pause_s = True, 1.0
            if waiter.answer is None:
                waiter.answered = trio.Event()
                with trio.move_on_at(min(trio.current_time() + pause_s, deadline_s)):
                    await waiter.answered.wait()
        if waiter.answer is not None:
            return waiter.answer
        if ambiguous:
            raise OutcomeUnknown(f"the command was sent, but no response came within {timeout_s:g} s: {problem}")
        if storage_full:
            raise StorageFull(f"nothing can be written now: {problem}")
        raise Unavailable(f"the cluster has no leader now: {problem}")


class RaftlessTestProposer:
    """A `Proposer` for tests that applies commands directly to one state machine, without Raft.

    Task ids are derived from `session`, so test clusters that share a container engine need different sessions.
    """

    def __init__(self, fsm: StateMachine, *, now_s: Callable[[], float], session: str = "local") -> None:
        self._fsm = fsm
        self._now_s = now_s
        self._session = session
        self._number = 0

    async def propose(
        self,
        command: AnyCommand,
        *,
        timeout_s: float = 10.0,
        origin: Origin | None = None,
        still_leads: Callable[[], bool] | None = None,
    ) -> CommittedCommand:
        await trio.lowlevel.checkpoint()
        if still_leads is not None and not still_leads():
            return CommittedCommand(self._fsm.index, OVERTAKEN)
        self._number += 1
        entry = Entry(id=CommandId(self._session, self._number), time_s=self._now_s(), command=command, origin=origin)
        pieces = _encode_or_refuse(entry)
        if isinstance(pieces, Refusal):
            return CommittedCommand(self._fsm.index, pieces)
        outcome: Any = None
        for piece in pieces:
            outcome = self._fsm.apply(self._fsm.index + 1, piece)
        return CommittedCommand(self._fsm.index, outcome, None if origin is None else self._fsm.state)
