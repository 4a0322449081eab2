"""Records jumps (steps) in cluster time, so that they do not count towards the age of data.

After a jump, it is impossible to tell whether the time before or after it was right. But the elapsed time is known from
the monotonic clock. Each period between two jumps is therefore recorded with the sum of all later jumps, and a
timestamp from that period is converted to the current clock before its age is computed. Stored timestamps never change.

Invariant: a timestamp that lies in several periods is converted to the latest of the possible times, so a wrong record
can only delay a deletion.
"""

from msgspec import Struct

TOLERANCE_S = 10.0
"""Clocks that differ by no more than this agree, and a smaller jump is followed immediately."""
MAX_PERIODS = 64


class PeriodBetweenJumps(Struct, frozen=True):
    """A range of cluster time between two jumps. Adding `shift_s` converts its timestamps to the current clock."""

    first_s: float
    last_s: float
    shift_s: float

    def overlaps(self, first_s: float, last_s: float) -> bool:
        return self.first_s - TOLERANCE_S <= last_s and first_s <= self.last_s + TOLERANCE_S


class ClockJumps(Struct, frozen=True):
    """The most recent periods that ended with a clock jump, and the Unix time `since_s` when the current one began."""

    periods: tuple[PeriodBetweenJumps, ...] = ()
    since_s: float = 0.0

    def add(self, last_s: float, step_s: float, now_s: float) -> ClockJumps:
        """Return the record after a jump of `step_s` seconds to `now_s`, which ends the current period at `last_s`."""
        ended = (*self.periods, PeriodBetweenJumps(self.since_s, last_s, 0.0))
        shifted = tuple(PeriodBetweenJumps(each.first_s, each.last_s, each.shift_s + step_s) for each in ended)
        return ClockJumps(since_s=now_s).merge(shifted)

    def merge(self, others: tuple[PeriodBetweenJumps, ...]) -> ClockJumps:
        """Return the record merged with the periods of another node whose clock agrees with this one."""
        periods = list(self.periods)
        for new in others:
            for index, old in enumerate(periods):
                if abs(old.shift_s - new.shift_s) <= TOLERANCE_S and old.overlaps(new.first_s, new.last_s):
                    periods[index] = PeriodBetweenJumps(
                        min(old.first_s, new.first_s), max(old.last_s, new.last_s), old.shift_s
                    )
                    break
            else:
                periods.append(new)
        periods.sort(key=lambda each: each.last_s + each.shift_s)
        return ClockJumps(tuple(periods[-MAX_PERIODS:]), self.since_s)

    def to_current_clock_s(self, at_s: float, now_s: float) -> float:
        """Convert a timestamp to the current clock. A timestamp that is in no recorded period is returned unchanged."""
        periods = (*self.periods, PeriodBetweenJumps(self.since_s, now_s, 0.0))
        return at_s + max((each.shift_s for each in periods if each.overlaps(at_s, at_s)), default=0.0)

    def delay_s(self, at_s: float) -> float:
        """Return how many seconds to delay a deletion whose retention period began at the timestamp `at_s`."""
        return max([0.0, *(each.shift_s for each in self.periods if each.overlaps(at_s, at_s))])


NO_STEPS = ClockJumps()
