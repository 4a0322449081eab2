"""Alerts about the commits of one running PostgreSQL server.

An alert is raised when commits are blocked waiting for a standby, when no synchronous standby confirms them, or when
either may happen soon.
"""

import trio

from consensus import clock
from consensus.commands import ResolveAlert
from consensus.log.feature_levels import OBSERVED_DATABASES
from consensus.model.alert import AlertKind, Severity
from consensus.model.namespace import strip_namespace
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.volumes.databases import find_synchronous_standby_node
from consensus.queries.volumes.volume_groups import get_desired_copy_count
from consensus.replica.background_proposals import try_propose
from runtime.databases.peer_calls import ServerStatus
from runtime.databases.sync_replication import StreamRecordDeps, must_wait_for_standby

BLOCKED_S = 8.0
"""How long a commit may be blocked before an alert. Dropping an unreachable standby takes less time."""
UNCONFIRMED_S = 15.0
"""How long commits may lack a synchronous standby before an alert. A move or restart takes less time."""
STARTUP_ALERT_AFTER_S = 120.0
"""How long commits may lack a synchronous standby before an alert, while the server is not yet accepting clients or is
initializing its data.
"""
_HELP = "(`hivemind help postgres`)"


class CommitAlerts:
    def __init__(self, app: str, deps: StreamRecordDeps) -> None:
        self._app = app
        self._deps = deps
        self._confirmed_s = trio.current_time()

    async def reconcile_commits_alert(self, status: ServerStatus, *, is_serving: bool, blocked_s: float) -> None:
        """Raise or resolve the `commits-unconfirmed` alert.

        `blocked_s` is how long the oldest blocked commit has been waiting.
        """
        state, kind = self._deps.get_state(), AlertKind.COMMITS_UNCONFIRMED
        if (database := state.databases.get(self._app)) is None:
            return
        has_copies = database.data is None or get_desired_copy_count(state, database.data.volume) > 1
        is_well = not has_copies or (
            status.commits == "confirmed" and bool(find_synchronous_standby_node(state, database))
        )
        if is_well:
            self._confirmed_s = trio.current_time()
        is_late = trio.current_time() - self._confirmed_s > (UNCONFIRMED_S if is_serving else STARTUP_ALERT_AFTER_S)
        if blocked_s > BLOCKED_S:
            cause = status.problem or "its standby cannot keep up"
            message = (
                f"the commits of database {strip_namespace(self._app)} are blocked, waiting for a standby: {cause}"
            )
            await self._reconcile_alert(kind, Severity.CRITICAL, message)
        elif is_well:
            await self._reconcile_alert(kind, Severity.WARNING, "")
        elif is_late or (is_serving and kind.get_lifecycle_id(self._app) in state.alerts):
            await self._raise_unconfirmed_commits_alert(status)

    async def _raise_unconfirmed_commits_alert(self, status: ServerStatus) -> None:
        severity, effect = Severity.WARNING, "If its node is lost, there is no automatic failover"
        if status.commits == "waiting":
            severity, effect = Severity.CRITICAL, "Commits wait until it has one"
        elif status.commits == "alone" and must_wait_for_standby(self._deps.get_state(), self._app):
            severity, effect = (
                Severity.CRITICAL,
                ("Commits continue despite `without_copy: wait`, with no automatic failover"),
            )
        cause = status.problem or "its volume replica is still syncing"
        message = f"database {strip_namespace(self._app)} has no synchronous standby: {cause}. {effect}"
        await self._reconcile_alert(AlertKind.COMMITS_UNCONFIRMED, severity, message)

    async def reconcile_risk_alert(self, risk: str) -> None:
        """Raise the `database-at-risk` alert, or resolve it if `risk` is empty."""
        # Nodes that run an older version would not remove this alert when its app is deleted.
        if self._deps.get_state().feature_level < OBSERVED_DATABASES:
            return
        await self._reconcile_alert(
            AlertKind.DATABASE_AT_RISK, Severity.WARNING, risk and f"database {strip_namespace(self._app)}: {risk}"
        )

    async def _reconcile_alert(self, kind: AlertKind, severity: Severity, message: str) -> None:
        deps = self._deps
        problem = ObservedProblem(severity, f"app/{self._app}", f"{message} {_HELP}") if message else None
        raised = deps.get_state().alerts.get(kind.get_lifecycle_id(self._app))
        if problem and raised and raised.severity is Severity.CRITICAL and severity is not Severity.CRITICAL:
            # Resolve the critical alert first, so that whoever was paged learns that commits are no longer blocked.
            await try_propose(deps.proposer, ResolveAlert(raised.id))
        for command in list(reconcile_alert(deps.get_state(), kind, self._app, problem, clock.now_s())):
            await try_propose(deps.proposer, command)
