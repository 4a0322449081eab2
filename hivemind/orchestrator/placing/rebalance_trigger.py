"""Decides when to search for replicas to rebalance: after changes, but at most once per `MIN_SEARCH_INTERVAL_S`."""

from collections.abc import Iterable

from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.setting import read_settings_section
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.orchestrator.nodes.mass_loss import is_rescheduling_paused
from hivemind.orchestrator.placing.rebalancing import MOVE_TIMEOUT_S, list_moves_in_progress

MIN_SEARCH_INTERVAL_S = 1.0
"""The minimum time between two searches. A move takes about as long."""


class RebalanceTrigger:
    """Tracks the changes that call for a rebalancing search.

    In all methods, `wall_s` is Unix time, as in the state, and `now_s` is event loop time.
    """

    def __init__(self) -> None:
        self._touched: set[str] = set()
        self._looked_at: frozenset[str] = frozenset()
        self._basis: tuple[object, ...] = (None, None, None)
        self._moves: object = None
        self._next_look_s = 0.0
        self._looked_wall_s = 0.0
        self._settles: tuple[object, object, list[float]] = (None, None, [])

    def mark_apps_changed(self, apps: Iterable[str]) -> None:
        """Record that these apps, or their tasks, have changed."""
        self._touched.update(apps)

    def take_apps_due_for_search(self, state: State, now_s: float, wall_s: float) -> frozenset[str] | None:
        """Return the apps whose distribution over the nodes must be checked, or None if no search is due."""
        if list_moves_in_progress(state):
            return frozenset()
        if now_s < self._next_look_s or not self._has_changes(state, wall_s):
            return None
        if self._has_cluster_changed(state) or self._has_node_become_stable(state, wall_s):
            # A single replica cannot be spread better.
            self._touched.update(state.get_indexed_keys(secondary_indexes.APPS_BY_TRAIT, "several replicas"))
        if state.moves is not self._moves:
            # The last search stopped at the first move, so it may not have checked all apps.
            self._touched |= self._looked_at
        self._looked_at = frozenset(name for name in self._touched if name in state.apps)
        self._touched.clear()
        self._basis, self._moves = _select_cluster_inputs(state), state.moves
        self._next_look_s, self._looked_wall_s = now_s + MIN_SEARCH_INTERVAL_S, wall_s
        return self._looked_at

    def list_search_deadlines_s(self, state: State, now_s: float, wall_s: float) -> list[float]:
        """Return when the next searches are due if nothing changes, in event loop time."""
        if moves := list_moves_in_progress(state):
            return [now_s + max(MIN_SEARCH_INTERVAL_S, move.began_at_s + MOVE_TIMEOUT_S - wall_s) for move in moves]
        settled_s = [now_s + at_s - wall_s + 0.01 for at_s in self._list_node_stable_times_s(state) if at_s > wall_s]
        return [*settled_s, self._next_look_s] if self._has_changes(state, wall_s) else settled_s

    def _has_changes(self, state: State, wall_s: float) -> bool:
        moved = state.moves is not self._moves
        return (
            bool(self._touched)
            or moved
            or self._has_cluster_changed(state)
            or self._has_node_become_stable(state, wall_s)
        )

    def _has_cluster_changed(self, state: State) -> bool:
        """Whether nodes or settings have changed, or a mass loss has begun or ended, which concerns all apps."""
        return any(a is not b for a, b in zip(_select_cluster_inputs(state), self._basis, strict=True))

    def _has_node_become_stable(self, state: State, wall_s: float) -> bool:
        """Return whether any node's time in the ready state has passed `rebalance_settle_s` since the last search."""
        return any(self._looked_wall_s < at_s <= wall_s for at_s in self._list_node_stable_times_s(state))

    def _list_node_stable_times_s(self, state: State) -> list[float]:
        nodes, settings, times_s = self._settles
        if nodes is not state.nodes or settings is not state.settings:
            settle_s = read_settings_section(state.settings, SchedulerSettings).rebalance_settle_s
            times_s = [node.status_since_s + settle_s for node in state.nodes.values() if node.schedulable]
            self._settles = state.nodes, state.settings, times_s
        return times_s


def _select_cluster_inputs(state: State) -> tuple[object, ...]:
    return state.nodes, state.settings, is_rescheduling_paused(state)
