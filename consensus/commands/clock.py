"""Commands that correct stored times after a clock was wrong."""

from __future__ import annotations

from consensus.commands.base import Command


class RewindSchedules(Command, frozen=True):
    """Makes the schedules that have been handled beyond `now_s`, in Unix seconds, go on from there."""

    now_s: float


class RewindTimes(Command, frozen=True):
    """Moves the past events that are dated after `after_s` to just after `to_s`, in their order. Unix seconds.

    Deadlines and expiries move with them. With `only_waits`, only the starts of timeouts count as such events.
    """

    after_s: float
    to_s: float
    only_waits: bool = False


class RewindWaits(Command, frozen=True):
    """Restarts the waits that are dated after `after_s` at `to_s`, and ends impossibly long lockouts. Unix seconds.

    Event times and expiries do not change.
    """

    after_s: float
    to_s: float
