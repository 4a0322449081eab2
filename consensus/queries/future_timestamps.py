"""Finds and corrects stored timestamps that lie in the future because a clock was wrong.

Either the clock was ahead when they were written, or it is behind now.
"""

import math
from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from consensus.commands import RewindTimes, RewindWaits
from consensus.model.cluster import Cluster
from consensus.model.job_run import Run
from consensus.model.preview import Preview
from consensus.model.second_factor import SecondFactor
from consensus.store.state import State
from consensus.store.timestamps import TimestampPurpose, list_rows_with_timestamps, map_timestamps

AHEAD_S = 60.0
"""Smaller differences can occur even between two nodes whose clocks are considered to agree."""
_MAX_BACKOFFS_S: Mapping[type[Struct], float] = {SecondFactor: 3600.0, Run: 360.0, Preview: 60.0}
"""The maximum lockout or backoff for each row type. Applying `RewindWaits` depends on these values, so they must not
change.
"""


def find_future_timestamps(state: State, now_s: float) -> list[float]:
    """Return the stored timestamps that should be in the past but lie in the future. Scans all rows."""
    command = RewindTimes(after_s=now_s + AHEAD_S, to_s=now_s)
    return [at_s for _, row in list_rows_with_timestamps(state) for at_s in list_row_future_timestamps(row, command)]


def reset_future_waits(row: Struct, command: RewindWaits) -> Any:
    """Return the row with the future-dated start times of its timeouts and backoffs reset by `command`.

    Return the same object if nothing changes.
    """

    def correct(owner: Struct, use: TimestampPurpose, at_s: float) -> float:
        if not command.after_s < at_s < math.inf:
            return at_s
        # For a preview environment, this timestamp starts its lifetime, after which its volumes are deleted. It is
        # therefore not reset.
        if use is TimestampPurpose.WAIT and not isinstance(owner, Preview):
            return command.to_s
        if (
            use is TimestampPurpose.DEADLINE
            and isinstance(owner, Cluster)
            and owner.token_key_since_s > command.after_s
        ):
            return at_s - owner.token_key_since_s + command.to_s
        if use is TimestampPurpose.DEADLINE and at_s > command.after_s + _MAX_BACKOFFS_S.get(type(owner), math.inf):
            return command.to_s
        return at_s

    return map_timestamps(row, correct)


def should_rewind_timestamp(command: RewindTimes, use: TimestampPurpose, at_s: float) -> bool:
    is_past = use is TimestampPurpose.WAIT or (use is TimestampPurpose.EVENT and not command.only_waits)
    return is_past and command.after_s < at_s < math.inf


def list_row_future_timestamps(row: Struct, command: RewindTimes) -> list[float]:
    """Return the timestamps in a row that `command` would rewind."""
    found_s: list[float] = []

    def note(_: Struct, use: TimestampPurpose, at_s: float) -> float:
        if should_rewind_timestamp(command, use, at_s):
            found_s.append(at_s)
        return at_s

    map_timestamps(row, note)
    return found_s
