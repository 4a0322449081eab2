"""Resumes queued operations once their conflicts have ended, and alerts about those that wait too long."""

import math
from collections.abc import Iterator

from consensus.commands import RaiseAlert, ResolveAlert, ResumeOperations
from consensus.log.feature_levels import OPERATIONS
from consensus.model.alert import AlertKind, Severity
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alerts
from consensus.queries.operations import waiting_operations
from consensus.queries.operations.operation_claims import OperationClaim, is_alive, list_operations
from consensus.queries.operations.operation_conflicts import find_operation_conflict
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys
from runtime.supervision.error_boundary import collect_skipping_failures

LONG_WAIT_S = 900.0
REVIEW_S = 30.0
_ALERTED_REVIEW_S = 2.0
_KIND = AlertKind.OPERATION_WAITS
_MAX_NAMED = 3


class QueuedOperationWatch:
    """Tracks how long each operation has waited.

    A new leader restarts the count, but keeps the alerts of waits that continue.
    """

    def __init__(self) -> None:
        self._reviewed_s = -math.inf
        self._due_at_s = math.inf
        self._since_s: dict[tuple[str, str], float] = {}

    def list_deadlines_s(self, now_s: float, wall_s: float) -> list[float]:
        """Return when to plan again if the state does not change, in event loop time."""
        return [] if self._due_at_s == math.inf else [now_s + min(REVIEW_S, max(0.0, self._due_at_s - wall_s))]

    def plan(self, state: State, wall_s: float) -> list[ResumeOperations | RaiseAlert | ResolveAlert]:
        if state.feature_level < OPERATIONS:
            return []
        stacks = {
            *state.list_terms(secondary_indexes.OPERATIONS_BY_STACK),
            *state.list_terms(secondary_indexes.ACTIVE_UPGRADES),
        }
        due = collect_skipping_failures(
            "stack", sorted(stacks), lambda stack: [ResumeOperations(stack)] * _has_resumable_operations(state, stack)
        )
        pause_s = _ALERTED_REVIEW_S if state.list_alerts(_KIND) else REVIEW_S
        if 0 <= wall_s - self._reviewed_s < pause_s:
            self._due_at_s = self._reviewed_s + pause_s
            return [*due]
        return [*due, *self._update_long_wait_alerts(state, wall_s)]

    def _update_long_wait_alerts(self, state: State, wall_s: float) -> Iterator[RaiseAlert | ResolveAlert]:
        stacks = sorted(waiting_operations.list_namespaces_that_may_wait(state))
        nodes = sorted(node.id for node in state.nodes.values() if node.draining)
        found = [
            *collect_skipping_failures(
                "stack", stacks, lambda key: [(key, _list_waiting_operations(state, key, wall_s))]
            ),
            *collect_skipping_failures(
                "node",
                nodes,
                lambda key: [(f"node/{key}", waiting_operations.list_operations_delaying_drain(state, key))],
            ),
        ]
        known, self._since_s, problems = self._since_s, {}, {}
        for subject, waiters in found:
            self._since_s |= {(subject, each.title): known.get((subject, each.title), wall_s) for each in waiters}
            long = [each for each in waiters if wall_s - self._since_s[subject, each.title] >= LONG_WAIT_S]
            if named := long or (waiters if _KIND.get_lifecycle_id(subject) in state.alerts else []):
                message = "; ".join(each.describe() for each in named[:_MAX_NAMED])
                problems[_KIND, subject] = ObservedProblem(
                    Severity.WARNING, _choose_alert_resource(state, subject), message
                )
        self._reviewed_s, self._due_at_s = wall_s, wall_s + REVIEW_S if found else math.inf
        return reconcile_alerts(state, [_KIND], problems, wall_s)


def _list_waiting_operations(state: State, stack: str, wall_s: float) -> list[waiting_operations.WaitingOperation]:
    """Return a stack's waiting operations. One broken backup schedule must not hide the others."""
    schedules, describe = list_keys(state, "backup_schedules", stack), OperationClaim.describe
    backups = collect_skipping_failures(
        "backup schedule",
        schedules,
        lambda key: waiting_operations.list_waiting_volume_backups(state, key, wall_s, describe),
    )
    return [*waiting_operations.list_waiting_except_volume_backups(state, stack, wall_s, describe), *backups]


def _choose_alert_resource(state: State, subject: str) -> str:
    """Return the resource to attach a stack's alert to, since a stack is not a resource itself.

    Using one of the namespace's objects lets that namespace's users see the alert.
    """
    tables = (("app", "apps"), ("job", "jobs"), ("volume", "volumes"))
    return next((f"{kind}/{key}" for kind, table in tables for key in list_keys(state, table, subject)), subject)


def _has_resumable_operations(state: State, stack: str) -> bool:
    """Return whether `ResumeOperations` would change something."""
    for row in list_operations(state, stack):
        if not is_alive(state, row) or (row.is_waiting and find_operation_conflict(state, row) is None):
            return True
    rows = (state.databases[key] for key in state.get_indexed_keys(secondary_indexes.ACTIVE_UPGRADES, stack))
    return any(
        row.upgrade and row.upgrade.waits and not waiting_operations.describe_upgrade_blocker(state, row)
        for row in rows
    )
