"""Orders stored events by their position in the Raft log, which no clock can change.

A row that records when something happened has a timestamp, for people, and a log index, for decisions. Rows from below
feature level 9 have the index 0, and are ordered by their timestamps.
"""

from collections.abc import Iterable

from msgspec import Struct


class Moment(Struct, frozen=True):
    """The Unix time of an event, and the index of the log entry that recorded it, or 0 if that is unknown."""

    at_s: float
    index: int = 0

    def is_after(self, other: Moment) -> bool:
        """Return whether this event came later than `other`. Events of the same log entry are simultaneous."""
        return self.index > other.index if self.index and other.index else self.at_s > other.at_s


NEVER = Moment(0.0)
"""Stands for an event that has not happened. Every other moment is after it."""


def find_latest(moments: Iterable[Moment]) -> Moment:
    latest = NEVER
    for each in moments:
        latest = each if each.is_after(latest) else latest
    return latest
