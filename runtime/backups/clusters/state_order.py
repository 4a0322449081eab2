"""Infers the order in which cluster states were saved to a backup repository, if that order was not recorded."""

from collections.abc import Sequence
from itertools import pairwise

from msgspec import Struct


class SavedStatePosition(Struct, frozen=True):
    """The data by which a saved state is ordered.

    Attributes:
        at_s: the Unix time in the state's name.
        index: its Raft log index; None if the state cannot be read.
        sessions: when each recent daemon last proposed an entry, by session name.
    """

    at_s: float
    index: int | None = None
    sessions: dict[str, float] = {}


def sort_state_times_by_write_order(states: Sequence[SavedStatePosition]) -> list[float]:
    """Return the times of the states, last written first.

    If log indexes and times disagree, either a clock was wrong or the log was reverted, for example with a disk
    snapshot.
    """
    readable = sorted((each for each in states if each.index is not None), key=lambda each: (each.index, each.at_s))
    if any(one.at_s > other.at_s and not _continues_raft_log(other, one) for one, other in pairwise(readable)):
        return sorted((each.at_s for each in states), reverse=True)
    times_s = [each.at_s for each in readable]
    for at_s in sorted(each.at_s for each in states if each.index is None):
        before_s = max((each for each in times_s if each < at_s), default=None)
        times_s.insert(0 if before_s is None else times_s.index(before_s) + 1, at_s)
    return times_s[::-1]


def _continues_raft_log(later: SavedStatePosition, earlier: SavedStatePosition) -> bool:
    """Return whether `later` continues the Raft log of `earlier`, rather than a log that was reverted.

    A reverted log has no record of the daemons that ran after the point that it was reverted to.
    """
    if not earlier.sessions:
        return True
    # Sessions expire based on the times of later entries, so the latest session survives a clock that is set back.
    return max(earlier.sessions, key=earlier.sessions.__getitem__) in later.sessions
