"""The timestamps of past events that lie in the future, because a clock was ahead. Pure."""

from __future__ import annotations

import math

from msgspec import Struct

from consensus.commands import RewindTimes
from consensus.store.state import State
from consensus.store.timestamps import Use, change_times

AHEAD_S = 60.0
"""Less may come from the clocks of two nodes that agree."""


def make_rewind(state: State, now_s: float, to_s: float) -> RewindTimes:
    """If even the cluster's creation is in the future, the current clock may be wrong, so the history stays."""
    is_before_creation = state.cluster is None or now_s + AHEAD_S < state.cluster.created_at_s
    return RewindTimes(after_s=now_s + AHEAD_S, to_s=to_s, only_waits=is_before_creation)


def is_rewound(command: RewindTimes, use: Use, at_s: float) -> bool:
    is_past = use is Use.WAIT or (use is Use.EVENT and not command.only_waits)
    return is_past and command.after_s < at_s < math.inf


def list_future_s(row: Struct, command: RewindTimes) -> list[float]:
    """Return the times in a row that `command` sets back."""
    found_s: list[float] = []

    def note(_: Struct, use: Use, at_s: float) -> float:
        if is_rewound(command, use, at_s):
            found_s.append(at_s)
        return at_s

    change_times(row, note)
    return found_s
