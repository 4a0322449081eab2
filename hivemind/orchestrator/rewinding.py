"""Finds schedules that count a time as handled which has not come yet, because a clock was ahead."""

from __future__ import annotations

import operator
from itertools import chain

from consensus.commands import RewindSchedules
from consensus.log.features import COMPARED_AGES
from consensus.store.state import State

AHEAD_S = 900.0
"""After a smaller step back, schedules wait for the clock to catch up, so that no run is repeated."""


class Rewinding:
    """Remembers the latest handled time, so that a round costs nothing while the schedules stay. For one term."""

    def __init__(self) -> None:
        self._tables: tuple[object, ...] = (None, None, None)
        self._latest_s = 0.0

    def plan(self, state: State, wall_s: float) -> list[RewindSchedules]:
        """`wall_s` is Unix time."""
        tables = state.backup_schedules, state.jobs, state.pipelines
        if not all(map(operator.is_, tables, self._tables)):
            handled = (row.scheduled_until_s for table in tables for row in table.values())
            verified = (row.verified_until_s for row in state.backup_schedules.values())
            self._tables, self._latest_s = tables, max(chain(handled, verified), default=0.0)
        is_ahead = self._latest_s > wall_s + AHEAD_S and state.feature_level >= COMPARED_AGES
        return [RewindSchedules(wall_s)] if is_ahead else []
