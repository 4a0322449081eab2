"""Redeploys apps when a secret or config file that they use gets a new version.

An app takes the newest versions of all its secrets and configs at once, in one deployment that uses its update
strategy. It first waits `SETTLE_S` for further changes, and for any other deployment to end. If only files in running
containers change, the deployment replaces no replicas.
"""

from collections.abc import Iterable
from typing import Any

from consensus.commands import CreateDeployment
from consensus.log.feature_levels import STORED_DECISIONS
from consensus.model.app_spec import STACK_LABEL
from consensus.model.deployment import Change
from consensus.queries.apps.secret_and_config_usage import FIELDS
from consensus.queries.operations.migrations import list_running_migrations
from consensus.queries.rollouts.secret_and_config_rollouts import (
    PendingSecretAndConfigVersions,
    awaits_database_server,
    find_versions_to_roll_out,
)
from consensus.store import secondary_indexes
from consensus.store.persistent_map import EMPTY, Map
from consensus.store.state import State
from runtime.supervision.error_boundary import collect_skipping_failures

SETTLE_S = 2.0
"""Debounce delay after a new version, since people change a user name and a password one after the other."""
_INF = float("inf")


class SecretConfigRedeployPlanner:
    """Plans these redeployments, examining only apps that changed or whose secrets and configs changed.

    Attributes:
        due_at_s: when the next deployment is due, in Unix seconds.
    """

    def __init__(self) -> None:
        self.due_at_s = _INF
        self._seen: dict[str, Map[str, Any]] = dict.fromkeys(FIELDS, EMPTY)
        self._waiting: set[str] = set()
        """The apps that had pending new versions when they were last checked."""
        self._held: set[str] = set()
        """The apps whose redeployment must wait for a running migration, or for the server of a stack's managed
        database.
        """

    def plan(self, state: State, changed: Iterable[str], wall_s: float) -> list[CreateDeployment]:
        """Return the deployments that are due. `changed` holds the apps that were written since the last call."""
        names, seen = set(changed), self._seen
        self._seen = {table: getattr(state, table) for table in FIELDS}
        written = [(table, key) for table, rows in self._seen.items() for key in rows.diff(seen[table])]
        names.update(self._held)
        if written or wall_s >= self.due_at_s:
            self.due_at_s = _INF
            names.update(self._waiting, state.find(secondary_indexes.APPS_BY_DATA, *written))
        waiting = dict(
            collect_skipping_failures(
                "app", names, lambda name: [(name, news)] if (news := _find_pending_versions(state, name)) else []
            )
        )
        self._waiting = (self._waiting - names) | waiting.keys()
        # Wait for running migrations: one may be using the app, and it keeps the values that it started with.
        stacks = {name: state.apps[name].spec.labels.get(STACK_LABEL) for name in waiting}
        migrating = {stack for stack in set(stacks.values()) if stack and list_running_migrations(state, stack)}
        self._held = {name for name, stack in stacks.items() if stack in migrating}
        self._held.update(name for name in waiting if awaits_database_server(state, state.apps[name]))
        later = [news.since_s + SETTLE_S for news in waiting.values() if news.since_s + SETTLE_S > wall_s]
        self.due_at_s = min(self.due_at_s, *later, _INF)
        return [
            CreateDeployment(
                app=name,
                change=Change(),
                execute=True,
                reason=", ".join(news.texts),
                triggers=news.versions if state.feature_level >= STORED_DECISIONS else {},
            )
            for name, news in sorted(waiting.items())
            if news.since_s + SETTLE_S <= wall_s and name not in self._held
        ]


def _find_pending_versions(state: State, name: str) -> PendingSecretAndConfigVersions | None:
    """Return the app's pending new versions, or None if it is up to date or is being deployed."""
    app = state.apps.get(name)
    return None if app is None or app.rollout else find_versions_to_roll_out(state, app)
