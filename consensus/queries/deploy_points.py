"""Which containers wait for a deploy's recovery point, and which point a rollback with data restores. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from consensus.model.namespace import short
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.task import Task
from consensus.model.update_snapshot import UpdateSnapshot
from consensus.queries.stack_deploys import find_newest_deploy, list_deploys
from consensus.queries.update_snapshots import list_update_snapshots
from consensus.store.state import State

_STARTING = (StackDeployStatus.APPLYING, StackDeployStatus.FINISHING, StackDeployStatus.FAILED)
"""A failed deploy that was not rolled back may still start containers, as when a registry is back."""


def find_owner(state: State, task: Task) -> str:
    """Return the key of the task's app or job, also for a hook."""
    deployment = state.deployments.get(task.app)
    return task.app if deployment is None else deployment.app


def find_awaited_deploy(state: State, task: Task) -> StackDeploy | None:
    """Return the deploy whose point must be closed before the task starts."""
    row = find_newest_deploy(state, state.specs[task.app, task.revision].namespace)
    if row is None or row.point is None or row.point.closed_at_s is not None:
        return None
    if row.status not in _STARTING or row.rollback_changes is not None:
        return None
    name = short(find_owner(state, task))
    # A restart of an old replica must not depend on a leader.
    is_new = task.status.started_at_s is None
    return row if is_new and any(each.name == name and each.runs_new_code for each in row.changes) else None


def list_pending_deploys(state: State) -> list[StackDeploy]:
    """Return the deploys that wait for snapshots."""
    due = {each.deploy for row in state.update_snapshots.values() for each in row.snapshots if each.due_for}
    return [state.stack_deploys[key] for key in sorted(due) if key]


def list_due(state: State, row: StackDeploy) -> dict[str, UpdateSnapshot]:
    """Return the snapshots of the deploy's point that are not taken, by volume."""
    return {
        volume: each
        for volume, name in sorted(row.point.snapshots.items() if row.point else ())
        for each in list_update_snapshots(state, volume)
        if each.name == name and each.due_for
    }


def list_undone_deploys(state: State, stack: str, to: int | None = None) -> list[StackDeploy]:
    """Return the deploy that left the version to restore, and the attempts that followed it, oldest first.

    By default, that is the last version that worked before the newest change. With `to`, it is that deploy's version,
    for as long as it ran.
    """
    rows = list_deploys(state, stack)
    if to is not None:
        later = [row for row in rows if row.number > to and not row.changes_nothing]
        while len(later) > 1 and later[0].status is StackDeployStatus.ROLLED_BACK:
            del later[0]
        first = rows.index(later[0]) if later else None
    else:
        changes = (at for at, row in enumerate(rows) if not row.changes_nothing and row.source.kind != "rollback")
        first = max(changes, default=None)
        while first and _continues(rows[first - 1], rows[first]):
            first -= 1
    if first is None:
        return []
    end = first + 1
    while end < len(rows) and _continues(rows[end - 1], rows[end]):
        end += 1
    return rows[first:end]


def _continues(earlier: StackDeploy, later: StackDeploy) -> bool:
    """Return whether the stack had no working version between two deploys."""
    if earlier.number + 1 != later.number and not later.down:
        return False
    if earlier.status is StackDeployStatus.SUPERSEDED:
        return bool(earlier.checkpoint) and (earlier.mode == "atomic" or bool(later.down))
    return earlier.status is StackDeployStatus.FAILED and bool(
        set(later.down) & {each.name for each in earlier.failures}
    )


def find_point_holder(undone: Sequence[StackDeploy]) -> StackDeploy | None:
    """Return the first of these deploys that has started new code, if it took a point before."""
    for row in undone:
        if row.point is not None and row.point.closed_at_s is not None:
            return row
        if row.point is None and any(each.runs_new_code for each in row.changes):
            return None
    return None


def is_repair(state: State, row: StackDeploy) -> bool:
    """Return whether a rollback of the newest deploy, `row`, needs an earlier point, which retention must then keep."""
    return find_point_holder(list_undone_deploys(state, row.stack)) is not None
