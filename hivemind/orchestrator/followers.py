"""Restarts apps after those that they follow (`consensus/followed_apps`)."""

from __future__ import annotations

from collections.abc import Iterable

from consensus.commands import RestartApp
from consensus.queries.followed_apps import list_followed, must_restart
from consensus.store.state import State
from runtime.supervision.containment import collect, contained


class Followers:
    """Remembers which apps follow others, so that nothing is searched when other apps change."""

    def __init__(self) -> None:
        self._followed: dict[str, frozenset[str]] = {}

    def plan(self, state: State, changed: Iterable[str]) -> list[RestartApp]:
        """`changed` are the apps that were written since the last call."""
        changed = frozenset(changed)
        for name in changed:
            self._followed.pop(name, None)
            with contained(f"app {name}"):
                app = state.apps.get(name)
                if app is not None and app.spec.depends_on and (followed := list_followed(app.spec)):
                    self._followed[name] = frozenset(followed)
        concerned = [
            name for name, followed in self._followed.items() if name in changed or not followed.isdisjoint(changed)
        ]
        due = collect("app", sorted(concerned), lambda name: [name] if must_restart(state, state.apps[name]) else [])
        return [RestartApp(name=name) for name in due]
