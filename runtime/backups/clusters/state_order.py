"""Derives the order in which cluster states were written from their contents, where it was not recorded. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from msgspec import Struct


class Position(Struct, frozen=True):
    """A saved state.

    Attributes:
        at_s: the Unix time in its name.
        index: its log index; None if it cannot be read.
        sessions: when each recent daemon last proposed an entry, by the name of its session.
    """

    at_s: float
    index: int | None = None
    sessions: dict[str, float] = {}


def sort_states(states: Sequence[Position]) -> list[float]:
    """Return the times of the states, the last written first.

    If indexes and times disagree, either a clock was wrong, or the log was reverted with a disk.
    """
    readable = sorted((each for each in states if each.index is not None), key=lambda each: (each.index, each.at_s))
    if any(one.at_s > other.at_s and not _continues(other, one) for one, other in pairwise(readable)):
        return sorted((each.at_s for each in states), reverse=True)
    times_s = [each.at_s for each in readable]
    for at_s in sorted(each.at_s for each in states if each.index is None):
        before_s = max((each for each in times_s if each < at_s), default=None)
        times_s.insert(0 if before_s is None else times_s.index(before_s) + 1, at_s)
    return times_s[::-1]


def _continues(later: Position, earlier: Position) -> bool:
    """A log from before a reversion does not know the daemons that have run since."""
    if not earlier.sessions:
        return True
    # Sessions expire by the time of later entries, so this one outlasts a clock that is set back.
    return max(earlier.sessions, key=earlier.sessions.__getitem__) in later.sessions
