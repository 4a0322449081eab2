"""Rewinds job, backup and pipeline schedules that a wrong clock has advanced into the future.

Such a schedule considers future times already handled, and would not run until then.
"""

import operator
from itertools import chain

from consensus.commands import RewindSchedules
from consensus.log.feature_levels import COMPARED_AGES
from consensus.store.state import State

MAX_AHEAD_S = 900.0
"""How far ahead a schedule must be to be rewound.

After a smaller clock correction, schedules wait for the clock to catch up, so that no run is repeated.
"""


class ScheduleRewinder:
    """Plans rewinds for one leadership term, caching the latest handled time so that idle rounds cost nothing."""

    def __init__(self) -> None:
        self._tables: tuple[object, ...] = (None, None, None)
        self._latest_s = 0.0

    def plan(self, state: State, wall_s: float) -> list[RewindSchedules]:
        """Return a rewind command if any schedule is too far ahead. `wall_s` is Unix time."""
        tables = state.backup_schedules, state.jobs, state.pipelines
        if not all(map(operator.is_, tables, self._tables, strict=True)):
            handled = (row.scheduled_until_s for table in tables for row in table.values())
            verified = (row.verified_until_s for row in state.backup_schedules.values())
            self._tables, self._latest_s = tables, max(chain(handled, verified), default=0.0)
        is_ahead = self._latest_s > wall_s + MAX_AHEAD_S and state.feature_level >= COMPARED_AGES
        return [RewindSchedules(wall_s)] if is_ahead else []
