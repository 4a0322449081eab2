"""Queries about stack clones and restore tests, which restore a backup into a separate namespace."""

import math

from consensus.model.backup_policy import OFF, StackBackup
from consensus.model.clone import Clone
from consensus.model.cron_schedule import next_due_s
from consensus.queries.backups.restores import find_restore_in_progress
from consensus.queries.backups.stack_backups import (
    get_schedule,
    get_stack_backup_state,
    is_covered_by_policy,
    is_removed,
)
from consensus.store.state import State
from consensus.store.tables import list_keys

_RETRY_SKIPPED_S = 86_400.0


def is_namespace_in_use(state: State, namespace: str) -> bool:
    """Return whether the namespace has workloads, volumes or a restore in progress."""
    has_rows = any(list_keys(state, table, namespace) for table in ("apps", "jobs", "volumes"))
    return has_rows or find_restore_in_progress(state, namespace) is not None


def is_namespace_in_use_or_stopping(state: State, namespace: str) -> bool:
    """Return whether the namespace is in use, or has containers that are still stopping."""
    if is_namespace_in_use(state, namespace):
        return True
    tasks = (task for owner in state.find_workloads_by_labels(namespace, ()) for task in state.list_app_tasks(owner))
    return any(state.specs[task.app, task.revision].namespace == namespace for task in tasks)


def is_leftover_test_clone(state: State, clone: Clone) -> bool:
    """Return whether the clone is left over from a restore test that has ended."""
    return clone.is_test and get_stack_backup_state(state, clone.source).tests.namespace != clone.namespace


def compute_restore_test_due_s(state: State, row: StackBackup, now_s: float) -> float:
    """Return the Unix time of the stack's next scheduled restore test, or infinity if none is scheduled."""
    policy, tests = state.backup_policy, row.tests
    if (
        policy is None
        or row.last_good is None
        or OFF in (policy.settings.verify_schedule, get_schedule(state, row.stack))
    ):
        return math.inf
    if (
        state.is_restore_rehearsal
        or state.is_namespace_suspended(row.stack)
        or not is_covered_by_policy(state, row.stack)
        or is_removed(state, row.stack)
    ):
        return math.inf
    since_s = policy.created_at_s if tests.ended_at_s is None else tests.ended_at_s
    if since_s > now_s + _RETRY_SKIPPED_S:
        return now_s  # The stored time came from a clock that was ahead.
    due_s = next_due_s(policy.settings.verify_schedule, policy.settings.time_zone, since_s)
    return min(due_s, since_s + _RETRY_SKIPPED_S) if tests.last and tests.last.status == "skipped" else due_s
