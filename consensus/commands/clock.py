"""Raft commands that correct stored timestamps after a clock was wrong."""

from consensus.commands.base import Command


class RewindSchedules(Command, frozen=True):
    """Rewind the schedules that have been processed past `now_s` (Unix seconds), so that they continue from there."""

    now_s: float


class RewindTimes(Command, frozen=True):
    """Move past events that are dated after `after_s` to just after `to_s`, keeping their order.

    Times are in Unix seconds. Deadlines and expiries move with their events. With `only_waits`, only the start times of
    timeouts are moved.
    """

    after_s: float
    to_s: float
    only_waits: bool = False


class RewindWaits(Command, frozen=True):
    """Restart at `to_s` the timers that are dated after `after_s`.

    Also end login lockouts that would last impossibly long. Times are in Unix seconds. Event times and expiries do not
    change.
    """

    after_s: float
    to_s: float
