"""Raises an alert for each volume whose files another mount should show, but does not."""

import operator

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.log.feature_levels import SOURCE_HOMES
from consensus.model.alert import AlertKind
from consensus.model.volume import Volume
from consensus.queries.alert_reconciliation import reconcile_alerts
from consensus.queries.mount_sources.split_sources import Split, list_splits, map_split_problems
from consensus.store.state import State

_KIND = AlertKind.SOURCE_SPLIT


class SplitSourceWatch:
    """Plans the alerts. It searches for splits again only when a volume with sources has changed."""

    def __init__(self) -> None:
        self._seen = State().volumes
        self._homes: dict[str, Volume] = {}
        self._splits: list[Split] = []
        self._planned_on: tuple[object, ...] = ()

    def plan(self, state: State, wall_s: float) -> list[RaiseAlert | ResolveAlert]:
        basis = state.volumes, state.apps, state.jobs, state.nodes, state.alerts
        is_same = self._planned_on and all(map(operator.is_, basis, self._planned_on, strict=True))
        if state.feature_level < SOURCE_HOMES or is_same:
            return []
        self._update_splits(state)
        problems = {(_KIND, key): problem for key, problem in map_split_problems(state, self._splits).items()}
        commands = list(reconcile_alerts(state, [_KIND], problems, wall_s))
        self._planned_on = () if commands else basis
        return commands

    def _update_splits(self, state: State) -> None:
        has_changed = False
        for key in state.volumes.diff(self._seen):
            has_changed |= self._homes.pop(key, None) is not None
            if (volume := state.volumes.get(key)) is not None and volume.sources:
                self._homes[key], has_changed = volume, True
        self._seen = state.volumes
        if has_changed:
            self._splits = list_splits(self._homes.values())
