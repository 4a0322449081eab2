"""The replicated state machine, which applies Raft log entries. Nothing else changes the cluster state.

It is deterministic: the same entries produce the same state, outcomes and events on every node. It applies each command
exactly once: a retried command gets its original outcome again (Ongaro's thesis, §6.3).
"""

import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from functools import partial
from typing import Any

import msgspec
import structlog
from msgspec import Struct

from consensus.apply.draft import Draft
from consensus.apply.request_checks import apply_entry
from consensus.cooperative_steps import Steps, run_steps_to_completion
from consensus.log.entry import CommandId, Entry, Part, decode, decode_entry
from consensus.outcomes import AnyOutcome, Done, conflict, refuse_feature_level
from consensus.replica import snapshot
from consensus.replica.event_history import EventLog
from consensus.replica.failed_entry import FailedEntry, describe_failed_entry
from consensus.replica.fingerprint import Fingerprint, update_row_hash_sum
from consensus.replica.pending_responses import ResponseRecoveryStates
from consensus.replica.watch import AppliedIndexWatch
from consensus.store.state import State, free_state_in_chunks

log = structlog.get_logger()

SESSION_TTL_S = 3600.0
CHECKPOINT_ENTRIES = 100
CHECKPOINTS_KEPT = 256
"""Number of fingerprint checkpoints kept: enough to compare with nodes up to 25,600 entries behind."""


class _ProposerSession(Struct):
    last_used_s: float
    answered_below: int = 1
    answers: dict[int, AnyOutcome] = {}

    def drop_outcomes(self, below: int) -> None:
        """Drop the saved outcomes of the commands numbered below `below`, and advance `answered_below`."""
        passed = range(self.answered_below, below)
        for number in passed if len(passed) <= len(self.answers) else [n for n in self.answers if n < below]:
            self.answers.pop(number, None)
        self.answered_below = below


WrittenRows = Mapping[tuple[str, Any], None]
"""The rows that an entry wrote, as an ordered set of (table, key)."""


def _call_listeners(listeners: Iterable[Callable[..., None]], *arguments: Any) -> None:
    """Call each listener, logging its errors. Listeners cannot change the state, so the replica continues."""
    for listener in listeners:
        try:
            listener(*arguments)
        except Exception as error:
            # Listeners belong to other components and may raise anything. The remaining listeners must still be called.
            log.error("state_listener_failed", listener=getattr(listener, "__qualname__", "?"), exc_info=error)


def _raise_incomplete_state(fault: str) -> Iterator[bytes]:
    raise ValueError(f"the state is incomplete: {fault}")


class StateMachine:
    """One node's replica of the cluster state.

    Attributes:
        state: the current `State`. It is immutable, and replaced on each change.
        index: the log index of the last applied entry.
        events: the history of events.
        watch: wakes tasks that wait for an index.
        unanswered: the states before and after recent commands, from which lost API responses are rebuilt.
        failed_entry: the entry that could not be applied, or None. After such an entry, this node applies no more.
        fingerprint: the hash of the state and of all applied entries; see fingerprint.py.
        checkpoints: the fingerprint's hash chain at about every hundredth entry, by index. They are the same on all
            nodes.
    """

    def __init__(self) -> None:
        self.state = State()
        self.index = 0
        self.events = EventLog()
        self.watch = AppliedIndexWatch()
        self.unanswered = ResponseRecoveryStates()
        self.failed_entry: FailedEntry | None = None
        self._applying: Entry | bytes = b""
        """The entry being applied, or its raw bytes until it has been decoded."""
        self.fingerprint = Fingerprint()
        self.checkpoints: dict[int, bytes] = {}
        self._sessions: dict[str, _ProposerSession] = {}
        self._parts: dict[CommandId, list[Part]] = {}
        self._on_answer: list[Callable[[CommandId, int, AnyOutcome], None]] = []
        self._on_touch: list[Callable[[Set[str]], None]] = []
        self._on_write: list[Callable[[WrittenRows | None], None]] = []
        self._on_trace: list[Callable[[str, WrittenRows], None]] = []

    @property
    def fault(self) -> str | None:
        """The reason why this node can apply no further entries, or None."""
        return None if self.failed_entry is None else str(self.failed_entry)

    @property
    def api_index(self) -> int:
        """The index that API clients see. Unlike `index`, it does not decrease in a forced recovery or a restore."""
        return self.index + (0 if self.state.cluster is None else self.state.cluster.index_offset)

    def skip_failed_entry(self) -> None:
        """Skip the failed entry and resume applying.

        Use this only on a copy of a replica, because other nodes would not skip the entry.
        """
        self.failed_entry = None

    def add_outcome_listener(self, listener: Callable[[CommandId, int, AnyOutcome], None]) -> None:
        """Call `listener(command id, index, outcome)` after each applied command. It must not raise."""
        self._on_answer.append(listener)

    def add_app_change_listener(self, listener: Callable[[Set[str]], None]) -> None:
        """Call `listener(app names)` after each entry that changed apps or their tasks. The listener must not raise.

        A restored snapshot counts as a change to all apps, both in the old state and in the snapshot.
        """
        self._on_touch.append(listener)

    def remove_app_change_listener(self, listener: Callable[[Set[str]], None]) -> None:
        """Remove a listener of `add_app_change_listener`."""
        self._on_touch.remove(listener)

    def add_write_listener(self, listener: Callable[[WrittenRows | None], None]) -> None:
        """Call `listener(rows)` after each entry, with the rows that it wrote. It must not raise.

        After a restored snapshot `rows` is None, because any row may have changed.
        """
        self._on_write.append(listener)

    def add_trace_listener(self, listener: Callable[[str, WrittenRows], None]) -> None:
        """Call `listener(span, rows)` after each entry of a traced request, with the rows that it wrote.

        The listener must not raise.
        """
        self._on_trace.append(listener)

    def remove_write_listener(self, listener: Callable[[WrittenRows | None], None]) -> None:
        """Remove a listener of `add_write_listener`."""
        self._on_write.remove(listener)

    async def wait_for_change(self, **seen: object) -> None:
        """Wait until one of the given state fields has been replaced, as in ``wait_for_change(nodes=state.nodes)``.

        Fields are compared by identity.
        """

        def has_changed() -> bool:
            for name, part in seen.items():  # noqa: SIM110 (a generator would take three times as long)
                if getattr(self.state, name) is not part:
                    return True
            return False

        await self.watch.wait_until(has_changed)

    def _notify_apps_changed(self, apps: Set[str]) -> None:
        _call_listeners(self._on_touch, apps)

    def _notify_write_listeners(self, rows: WrittenRows | None) -> None:
        _call_listeners(self._on_write, rows)

    def apply(self, index: int, data: bytes) -> AnyOutcome:
        """Apply one log entry. Never raises: on failure, the state is unchanged and `failed_entry` is set."""
        return run_steps_to_completion(self.apply_in_steps(index, data))

    def apply_in_steps(self, index: int, data: bytes) -> Steps[AnyOutcome]:
        """Apply one log entry, as a generator that yields between steps so that the event loop can run.

        The state changes in the last step; no other entry may be applied in between.
        """
        if self.failed_entry is not None:
            return conflict(str(self.failed_entry))
        before, self._applying = self.state, data[1:]
        try:
            outcome = yield from self._apply(index, data)
        except Exception as error:
            # Stop here: applying further entries would make this node's state diverge silently.
            self.state, self.failed_entry = before, describe_failed_entry(index, self._applying, error)
            # Log the traceback without the error message, which may quote a secret value from the entry.
            frames = "".join(traceback.format_tb(error.__traceback__))
            log.critical("state_machine_stopped", index=index, reason=self.fault, exception=frames)
            outcome = conflict(str(self.failed_entry))
        self._applying = b""
        self.watch.advance(index)
        return outcome

    def _apply(self, index: int, data: bytes) -> Steps[AnyOutcome]:
        item, previous, part = decode(data), self.index, None
        if isinstance(item, Part):
            part, whole = item.id, self._reassemble_split_entry(item)
            if whole is None:
                self.index = index
                self._update_fingerprint(previous, data, None, self.fingerprint.rows)
                return Done()
            self._applying = whole
            item = decode_entry(whole)
        self._applying, before = item, self.state
        try:
            outcome, written = yield from self._apply_unless_duplicate(index, item)
        except Exception:
            # Whatever the error, the entry counts as applied, as it does in the log. `apply_in_steps` handles it.
            self.index = index
            raise
        self.index = index
        if part is not None:
            # Drop the parts only now: a snapshot taken between two steps must include them, because this entry is
            # applied again after that snapshot.
            self._parts.pop(part, None)
        self._update_fingerprint(
            previous, data, outcome, update_row_hash_sum(self.fingerprint.rows, before, self.state, written)
        )
        _call_listeners(self._on_answer, item.id, index, outcome)
        return outcome

    def _update_fingerprint(self, previous: int, data: bytes, outcome: AnyOutcome | None, rows: int) -> None:
        self.fingerprint = self.fingerprint.after_entry(self.index, data, outcome, rows)
        # Elections and membership changes use log indexes too, so the hundredth entry may not be a command.
        if self.index // CHECKPOINT_ENTRIES > previous // CHECKPOINT_ENTRIES:
            self.checkpoints[self.index] = self.fingerprint.chain
            if len(self.checkpoints) > CHECKPOINTS_KEPT:
                del self.checkpoints[next(iter(self.checkpoints))]

    def _reassemble_split_entry(self, part: Part) -> bytes | None:
        """Buffer one part of a split entry. Return the reassembled entry on the last part, and otherwise None.

        The last part is not buffered. A retry starts again from part 0.
        """
        parts = self._parts.get(part.id, [])
        if part.number == 0:
            parts = self._parts[part.id] = []
        if part.number != len(parts):
            return None
        if part.number + 1 == part.of:
            return b"".join(piece.data for piece in (*parts, part))
        parts.append(part)
        return None

    def _apply_unless_duplicate(self, index: int, entry: Entry) -> Steps[tuple[AnyOutcome, WrittenRows]]:
        """Apply an entry unless it is a duplicate, and return its outcome and the rows that it wrote.

        `index` is updated only after the last yield.
        """
        session = self._get_or_create_proposer_session(entry)
        number = entry.id.number
        if number in session.answers:
            return session.answers[number], {}
        if number < session.answered_below:
            return conflict(f"command {number} of session {entry.id.session} was answered before"), {}
        if entry.answered_below > session.answered_below:
            session.drop_outcomes(entry.answered_below)
        if entry.level > self.state.feature_level:
            # The proposer saw a different feature level than the one at this index. Every node refuses the command.
            outcome: AnyOutcome = refuse_feature_level(self.state.feature_level, entry.level)
            session.answers[number] = outcome
            return outcome, {}
        draft = Draft(self.state, index=index, time_s=entry.time_s, command_id=entry.id)
        draft, outcome = yield from apply_entry(draft, entry)
        self.index = index
        session.answers[number] = outcome
        self.state = draft.state
        self.unanswered.record_applied_entry(entry, draft)
        self.events.append(draft.events)
        if draft.touched_apps:
            self._notify_apps_changed(draft.touched_apps)
        if entry.origin is not None and entry.origin.trace:
            _call_listeners(self._on_trace, entry.origin.trace, draft.written)
        self._notify_write_listeners(draft.written)
        return outcome, draft.written

    def _get_or_create_proposer_session(self, entry: Entry) -> _ProposerSession:
        session = self._sessions.get(entry.id.session)
        if session is None:
            horizon_s = entry.time_s - SESSION_TTL_S
            expired = {name for name, s in self._sessions.items() if s.last_used_s <= horizon_s}
            self._sessions = {name: s for name, s in self._sessions.items() if name not in expired}
            self._parts = {k: parts for k, parts in self._parts.items() if k.session not in expired}
            session = self._sessions[entry.id.session] = _ProposerSession(entry.time_s)
        session.last_used_s = entry.time_s
        return session

    def image(self) -> Callable[[], Iterator[bytes]]:
        """Capture the state for a snapshot, and return a function that encodes it in chunks in a worker thread.

        That function raises `StateDamaged` if the state does not match its fingerprint. It raises `ValueError` after a
        failed entry, because the state then lacks entries that compaction would drop from the log.
        """
        if self.fault is not None:
            return partial(_raise_incomplete_state, self.fault)
        image = snapshot.StateSnapshot(
            index=self.index,
            fingerprint=self.fingerprint,
            state=self.state,
            sessions=[
                snapshot.SessionRecord(name, s.last_used_s, s.answered_below, dict(s.answers))
                for name, s in sorted(self._sessions.items())
            ],
            parts=[part for parts in self._parts.values() for part in parts],
            history=self.events.freeze(),
        )
        return lambda: snapshot.encode(image)

    def load(self, data: bytes | memoryview) -> Callable[[], Iterator[None]]:
        """Decode a snapshot, possibly in a worker thread, and return a function that installs it.

        That function returns an iterator that frees the old state, one chunk per step.

        Raises:
            ValueError: the data is not a snapshot, or has a newer schema.
        """
        try:
            image = snapshot.decode(data)
        except msgspec.DecodeError as error:
            raise ValueError(f"not a snapshot: {error}") from error
        events = EventLog(image.history)
        sessions = {
            r.session: _ProposerSession(r.last_used_s, r.answered_below, dict(r.answers)) for r in image.sessions
        }
        return lambda: self._install_snapshot(image, events, sessions)

    def freeze(self) -> Callable[[], bytes]:
        """Capture the state for a snapshot, and return a function that encodes it all as one bytes object."""
        pieces = self.image()
        return lambda: b"".join(pieces())

    def restore(self, data: bytes) -> None:
        """Decode a snapshot and install it immediately."""
        self.load(data)()

    def _install_snapshot(
        self, image: snapshot.StateSnapshot, events: EventLog, sessions: dict[str, _ProposerSession]
    ) -> Iterator[None]:
        freeing, owners = free_state_in_chunks([self.state]), self.state.task_owners
        self.state, self.index = image.state, image.index
        self.fingerprint, self.checkpoints = image.fingerprint, {}
        self.unanswered = ResponseRecoveryStates()
        self.events, self._sessions, self._parts = events, sessions, {}
        for part in image.parts:
            self._parts.setdefault(part.id, []).append(part)
        # Include apps that the snapshot no longer has, or listeners would keep them forever.
        self._notify_apps_changed(owners | self.state.task_owners)
        self._notify_write_listeners(None)
        self.watch.advance(image.index)
        return freeing
