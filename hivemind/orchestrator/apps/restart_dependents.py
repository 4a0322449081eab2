"""Restarts an app after a dependency restarts, if its `depends_on` entry has `restart` set.

See `consensus/queries/apps/dependency_restarts.py`.
"""

from collections.abc import Iterable

from consensus.commands import RestartApp
from consensus.queries.apps.dependency_restarts import is_dependency_restart_due, list_restart_dependencies
from consensus.store.state import State
from runtime.supervision.error_boundary import catch_and_report, collect_skipping_failures


class DependentRestartPlanner:
    """Caches the restart dependencies of apps, so that changes to unrelated apps need no search."""

    def __init__(self) -> None:
        self._followed: dict[str, frozenset[str]] = {}

    def plan(self, state: State, changed: Iterable[str]) -> list[RestartApp]:
        """Return the restarts that are due. `changed` holds the apps that were written since the last call."""
        changed = frozenset(changed)
        for name in changed:
            self._followed.pop(name, None)
            with catch_and_report(f"app {name}"):
                app = state.apps.get(name)
                if app is not None and app.spec.depends_on and (followed := list_restart_dependencies(app.spec)):
                    self._followed[name] = frozenset(followed)
        concerned = [
            name for name, followed in self._followed.items() if name in changed or not followed.isdisjoint(changed)
        ]
        due = collect_skipping_failures(
            "app", sorted(concerned), lambda name: [name] if is_dependency_restart_due(state, state.apps[name]) else []
        )
        return [RestartApp(name=name) for name in due]
