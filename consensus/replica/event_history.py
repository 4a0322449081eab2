"""The history of the last 10,000 cluster events.

It is identical on every node, so a client can resume reading on another node. Each reader holds only a position, so a
slow reader delays nobody. A reader that falls too far behind gets an `EventGap` in place of the discarded events.
"""

from bisect import bisect_right
from collections.abc import Sequence

from msgspec import Struct

from consensus.model.event import Event, EventPosition

MAX_RETAINED_EVENTS = 10_000


class EventGap(Struct, frozen=True):
    """Marks that the events after `after`, up to and including `until`, have been discarded."""

    after: EventPosition
    until: EventPosition


class EventLogSnapshot(Struct, frozen=True):
    """A snapshot of the event log: the retained events, and the position of the last discarded one, if any."""

    events: tuple[Event, ...] = ()
    forgotten: EventPosition | None = None

    @classmethod
    def from_events(cls, events: Sequence[Event], forgotten: tuple[int, int] | None) -> EventLogSnapshot:
        return cls(tuple(events), None if forgotten is None else EventPosition(*forgotten))


class EventLog:
    """The history of events. The state machine appends to it, and clients read it from a position."""

    def __init__(self, history: EventLogSnapshot | None = None, *, remembered: int = MAX_RETAINED_EVENTS) -> None:
        history = history or EventLogSnapshot()
        self._remembered = remembered
        self._events = list(history.events)
        self._forgotten = history.forgotten

    def append(self, events: Sequence[Event]) -> None:
        self._events += events
        # Discard events in blocks, so that appending is cheap. The blocks are small, because freeing 10,000 events
        # blocks the event loop for 20 ms. `freeze` trims the excess.
        if len(self._events) > self._remembered + self._remembered // 10:
            self._discard_oldest(len(self._events) - self._remembered)

    def _discard_oldest(self, count: int) -> None:
        self._forgotten = self._events[count - 1].position
        del self._events[:count]

    def freeze(self) -> EventLogSnapshot:
        excess = len(self._events) - self._remembered
        if excess > 0:
            self._discard_oldest(excess)
        return EventLogSnapshot(tuple(self._events), self._forgotten)

    @property
    def newest(self) -> EventPosition:
        if self._events:
            return self._events[-1].position
        return self._forgotten or EventPosition(0, 0)

    @property
    def position_before_oldest(self) -> EventPosition:
        """The position just before the oldest retained event."""
        return self._forgotten or EventPosition(0, 0)

    def read_after(self, position: EventPosition, *, most: int = 500) -> list[Event] | EventGap:
        """Return up to `most` events after `position`, or an `EventGap` if the next events were already discarded."""
        if self._forgotten is not None and position < self._forgotten:
            return EventGap(position, self._forgotten)
        start = bisect_right(self._events, position, key=lambda event: event.position)
        return self._events[start : start + most]
