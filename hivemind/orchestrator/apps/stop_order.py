"""Stops apps in reverse dependency order.

A stopped app keeps its replicas until the stopped apps that depend on it have exited. The replicas stay desired
meanwhile, so their names and addresses still accept new connections.
"""

import math

from consensus.queries.apps.dependencies import is_app_stopped
from consensus.queries.apps.stop_order import find_stopping_dependents
from consensus.store.state import State
from runtime.supervision.error_boundary import catch_and_report


class DeferredStops:
    """Tracks the apps whose stop is deferred. The deadlines derive from the state, so a new leader keeps them."""

    def __init__(self) -> None:
        self._until_s: dict[str, float] = {}

    @property
    def due_at_s(self) -> float:
        """When the first deferral times out, in Unix seconds, or infinity if no app is waiting."""
        return min(self._until_s.values(), default=math.inf)

    def filter_ready_apps(self, state: State, changed: frozenset[str], wall_s: float) -> frozenset[str]:
        """Return the apps, from `changed` and from earlier deferrals, that need not wait for dependents now."""
        names, self._until_s = changed.union(self._until_s), {}
        for name in names:
            if name in state.stopped_apps:
                with catch_and_report(f"app {name}"):
                    if wall_s < (until_s := _compute_deferral_end_s(state, name)):
                        self._until_s[name] = until_s
        return names.difference(self._until_s)


def _compute_deferral_end_s(state: State, name: str) -> float:
    app = state.apps[name]
    if not is_app_stopped(state, app) or not any(task.wanted for task in state.list_app_tasks(name)):
        return -math.inf
    dependents = find_stopping_dependents(state, app.spec)
    return app.updated_at_s + dependents.bound_s if dependents.task_ids else -math.inf
