"""The state machine, which applies the log's entries. Nothing else changes the state.

It is deterministic: the same entries give the same state, answers and events on every node. It applies each command
once: a repeated one gets its first answer again (Ongaro's thesis, §6.3).
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from functools import partial
from typing import Any

import msgspec
import structlog
from msgspec import Struct

from consensus.apply.draft import Draft
from consensus.apply.origin import apply_entry
from consensus.log.entry import CommandId, Entry, Part, decode, decode_entry
from consensus.outcomes import AnyOutcome, Done, conflict, refuse_level
from consensus.replica import snapshot
from consensus.replica.events import EventLog
from consensus.replica.failed_entry import FailedEntry, describe_failure
from consensus.replica.fingerprint import Fingerprint, update_row_sum
from consensus.replica.unanswered import Unanswered
from consensus.replica.watch import Watch
from consensus.steps import Steps, run_steps
from consensus.store.state import State, free_in_pieces

log = structlog.get_logger()

SESSION_TTL_S = 3600.0
CHECKPOINT_ENTRIES = 100
CHECKPOINTS_KEPT = 256
"""Enough for a comparison with nodes that lag behind by up to 25,600 entries."""


class _Session(Struct):
    last_used_s: float
    answered_below: int = 1
    answers: dict[int, AnyOutcome] = {}

    def forget_answers(self, below: int) -> None:
        """Raise `answered_below`, and drop the answers before it."""
        passed = range(self.answered_below, below)
        for number in passed if len(passed) <= len(self.answers) else [n for n in self.answers if n < below]:
            self.answers.pop(number, None)
        self.answered_below = below


Written = Mapping[tuple[str, Any], None]
"""Rows, as (table, key)."""


def _notify(listeners: Iterable[Callable[..., None]], *arguments: Any) -> None:
    """Call each listener. Its error is logged and does not stop the replica, whose state it cannot have changed."""
    for listener in listeners:
        try:
            listener(*arguments)
        except Exception as error:
            # Listeners belong to other parts, whose errors are unknown here. The other listeners must still be called.
            log.error("state_listener_failed", listener=getattr(listener, "__qualname__", "?"), exc_info=error)


def _refuse_image(fault: str) -> Iterator[bytes]:
    raise ValueError(f"the state is incomplete: {fault}")


class StateMachine:
    """One node's replica of the state.

    Attributes:
        state: the current State. It is replaced, never changed.
        index: the log index of the last applied entry.
        events: the history of events.
        watch: wakes tasks that wait for an index.
        unanswered: the states from which lost responses are rebuilt.
        failed_entry: the entry that could not be applied, after which this node applies no others; or None.
        fingerprint: the fingerprint of the state and of all applied entries; see fingerprint.py.
        checkpoints: the fingerprint's chain after about every hundredth entry, by index. These are the same on all
            nodes.
    """

    def __init__(self) -> None:
        self.state = State()
        self.index = 0
        self.events = EventLog()
        self.watch = Watch()
        self.unanswered = Unanswered()
        self.failed_entry: FailedEntry | None = None
        self._applying: Entry | bytes = b""
        """The entry that is being applied; its encoding until it is decoded."""
        self.fingerprint = Fingerprint()
        self.checkpoints: dict[int, bytes] = {}
        self._sessions: dict[str, _Session] = {}
        self._parts: dict[CommandId, list[Part]] = {}
        self._on_answer: list[Callable[[CommandId, int, AnyOutcome], None]] = []
        self._on_touch: list[Callable[[Set[str]], None]] = []
        self._on_write: list[Callable[[Written | None], None]] = []
        self._on_trace: list[Callable[[str, Written], None]] = []

    @property
    def fault(self) -> str | None:
        """The reason why this node can apply no further entries, or None."""
        return None if self.failed_entry is None else str(self.failed_entry)

    def pass_over_failed_entry(self) -> None:
        """Go on without the failed entry. Only for a copy of a replica: other nodes would not do the same."""
        self.failed_entry = None

    def on_answer(self, listener: Callable[[CommandId, int, AnyOutcome], None]) -> None:
        """Call `listener(command id, index, outcome)` after each applied command. It must not raise."""
        self._on_answer.append(listener)

    def on_touch(self, listener: Callable[[Set[str]], None]) -> None:
        """Call `listener(app names)` after each entry that changed apps or their tasks. It must not raise.

        A restored snapshot counts as a change to all apps, those before it and those in it.
        """
        self._on_touch.append(listener)

    def off_touch(self, listener: Callable[[Set[str]], None]) -> None:
        """Remove a listener of `on_touch`."""
        self._on_touch.remove(listener)

    def on_write(self, listener: Callable[[Written | None], None]) -> None:
        """Call `listener(rows)` after each entry, with the rows that it wrote. It must not raise.

        After a restored snapshot `rows` is None, because any row may have changed.
        """
        self._on_write.append(listener)

    def on_trace(self, listener: Callable[[str, Written], None]) -> None:
        """Call `listener(span, rows)` after each entry of a traced request, with the rows that it wrote.

        It must not raise.
        """
        self._on_trace.append(listener)

    def off_write(self, listener: Callable[[Written | None], None]) -> None:
        """Remove a listener of `on_write`."""
        self._on_write.remove(listener)

    async def wait_for_change(self, **seen: object) -> None:
        """Return as soon as one of the state's fields is another object than in `seen`, as in ``nodes=state.nodes``."""

        def has_changed() -> bool:
            for name, part in seen.items():  # noqa: SIM110 (a generator would take three times as long)
                if getattr(self.state, name) is not part:
                    return True
            return False

        await self.watch.wait_until(has_changed)

    def _touch(self, apps: Set[str]) -> None:
        _notify(self._on_touch, apps)

    def _notify_written(self, rows: Written | None) -> None:
        _notify(self._on_write, rows)

    def apply(self, index: int, data: bytes) -> AnyOutcome:
        """Apply one log entry. Never raises: if that fails, the state stays as it was and `failed_entry` is set."""
        return run_steps(self.apply_in_steps(index, data))

    def apply_in_steps(self, index: int, data: bytes) -> Steps[AnyOutcome]:
        """Apply an entry as `apply` does, in steps.

        The state changes in the last step; no other entry may be applied in between.
        """
        if self.failed_entry is not None:
            return conflict(str(self.failed_entry))
        before, self._applying = self.state, data[1:]
        try:
            outcome = yield from self._apply(index, data)
        except Exception as error:
            # With further entries, this node's state would silently differ from that of the others.
            self.state, self.failed_entry = before, describe_failure(index, self._applying, error)
            # Without the error's text, which may quote a value of the entry.
            frames = "".join(traceback.format_tb(error.__traceback__))
            log.critical("state_machine_stopped", index=index, reason=self.fault, exception=frames)
            outcome = conflict(str(self.failed_entry))
        self._applying = b""
        self.watch.advance(index)
        return outcome

    def _apply(self, index: int, data: bytes) -> Steps[AnyOutcome]:
        item, previous, part = decode(data), self.index, None
        if isinstance(item, Part):
            part, whole = item.id, self._assemble(item)
            if whole is None:
                self.index = index
                self._update_fingerprint(previous, data, None, self.fingerprint.rows)
                return Done()
            self._applying = whole
            item = decode_entry(whole)
        self._applying, before = item, self.state
        try:
            outcome, written = yield from self._apply_once(index, item)
        except Exception:
            # Whatever the error, the entry counts as applied, as it does in the log. `apply_in_steps` handles it.
            self.index = index
            raise
        self.index = index
        if part is not None:
            # Not earlier: a snapshot between two steps must have them, because this entry is applied after it.
            self._parts.pop(part, None)
        self._update_fingerprint(
            previous, data, outcome, update_row_sum(self.fingerprint.rows, before, self.state, written)
        )
        _notify(self._on_answer, item.id, index, outcome)
        return outcome

    def _update_fingerprint(self, previous: int, data: bytes, outcome: AnyOutcome | None, rows: int) -> None:
        self.fingerprint = self.fingerprint.advance(self.index, data, outcome, rows)
        # Elections and changes of the voters have entries too, so the hundredth entry may not be a command.
        if self.index // CHECKPOINT_ENTRIES > previous // CHECKPOINT_ENTRIES:
            self.checkpoints[self.index] = self.fingerprint.chain
            if len(self.checkpoints) > CHECKPOINTS_KEPT:
                del self.checkpoints[next(iter(self.checkpoints))]

    def _assemble(self, part: Part) -> bytes | None:
        """Return the whole entry with its last part, which is not kept; otherwise None.

        A retry begins again with part 0.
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

    def _apply_once(self, index: int, entry: Entry) -> Steps[tuple[AnyOutcome, Written]]:
        """Return the entry's outcome and the rows that it wrote. Sets `index` when the rest takes no further steps."""
        session = self._get_session(entry)
        number = entry.id.number
        if number in session.answers:
            return session.answers[number], {}
        if number < session.answered_below:
            return conflict(f"command {number} of session {entry.id.session} was answered before"), {}
        if entry.answered_below > session.answered_below:
            session.forget_answers(entry.answered_below)
        if entry.level > self.state.feature_level:
            # The proposer saw another level than that at this index. Every node refuses the command.
            outcome: AnyOutcome = refuse_level(self.state.feature_level, entry.level)
            session.answers[number] = outcome
            return outcome, {}
        draft = Draft(self.state, index=index, time_s=entry.time_s, command_id=entry.id)
        draft, outcome = yield from apply_entry(draft, entry)
        self.index = index
        session.answers[number] = outcome
        self.state = draft.state
        self.unanswered.track(entry, draft)
        self.events.append(draft.events)
        if draft.touched_apps:
            self._touch(draft.touched_apps)
        if entry.origin is not None and entry.origin.trace:
            _notify(self._on_trace, entry.origin.trace, draft.written)
        self._notify_written(draft.written)
        return outcome, draft.written

    def _get_session(self, entry: Entry) -> _Session:
        session = self._sessions.get(entry.id.session)
        if session is None:
            horizon_s = entry.time_s - SESSION_TTL_S
            expired = {name for name, s in self._sessions.items() if s.last_used_s <= horizon_s}
            self._sessions = {name: s for name, s in self._sessions.items() if name not in expired}
            self._parts = {k: parts for k, parts in self._parts.items() if k.session not in expired}
            session = self._sessions[entry.id.session] = _Session(entry.time_s)
        session.last_used_s = entry.time_s
        return session

    def image(self) -> Callable[[], Iterator[bytes]]:
        """Freeze the current state. The returned function encodes it in pieces, in a worker thread.

        That function raises StateDamaged if the state does not match its fingerprint, and ValueError after a failed
        entry: the state then lacks entries that the log would drop for the snapshot.
        """
        if self.fault is not None:
            return partial(_refuse_image, self.fault)
        image = snapshot.Image(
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
        """Decode a snapshot, possibly in a worker thread. The returned function replaces the state by it.

        That function returns an iterator that frees the old state, one piece at each step.

        Raises:
            ValueError: the data is no snapshot, or has a newer schema.
        """
        try:
            image = snapshot.decode(data)
        except msgspec.DecodeError as error:
            raise ValueError(f"not a snapshot: {error}") from error
        events = EventLog(image.history)
        sessions = {r.session: _Session(r.last_used_s, r.answered_below, dict(r.answers)) for r in image.sessions}
        return lambda: self._put_in_place(image, events, sessions)

    def freeze(self) -> Callable[[], bytes]:
        """Freeze the state as `image` does, for an encoding in one piece."""
        pieces = self.image()
        return lambda: b"".join(pieces())

    def restore(self, data: bytes) -> None:
        """Load a snapshot as `load` does, and put it in place at once."""
        self.load(data)()

    def _put_in_place(self, image: snapshot.Image, events: EventLog, sessions: dict[str, _Session]) -> Iterator[None]:
        freeing, owners = free_in_pieces([self.state]), self.state.task_owners
        self.state, self.index = image.state, image.index
        self.fingerprint, self.checkpoints = image.fingerprint, {}
        self.unanswered = Unanswered()
        self.events, self._sessions, self._parts = events, sessions, {}
        for part in image.parts:
            self._parts.setdefault(part.id, []).append(part)
        # Also those that were deleted since: a listener would keep them for good.
        self._touch(owners | self.state.task_owners)
        self._notify_written(None)
        self.watch.advance(image.index)
        return freeing
