"""What the leader mends after a clock was wrong."""

from __future__ import annotations

from consensus.commands.base import Command


class RewindSchedules(Command, frozen=True):
    """Makes the schedules that have been handled beyond `now_s`, in Unix seconds, go on from there."""

    now_s: float
