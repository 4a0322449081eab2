"""Manages a stack deploy's recovery point (`DeployPoint`): volume snapshots taken before new code runs."""

from collections.abc import Mapping

from msgspec.structs import replace

from consensus.apply import pre_update_snapshot
from consensus.apply.draft import Draft
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.commands import CloseDeployPoint, RecordUpdateSnapshot, RequestDeployPoint
from consensus.model.app_spec import STACK_LABEL
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeployPoint, StackDeploy
from consensus.model.volume import Volume
from consensus.outcomes import AnyOutcome, Done, Refusal
from consensus.queries.backups.deploy_recovery_points import (
    find_deploy_delaying_task_start,
    find_task_owner,
    list_due_snapshots,
    rollback_needs_earlier_snapshots,
)
from consensus.queries.volumes.copy_records import is_node_lost_or_removed, list_live_copies
from consensus.queries.volumes.update_snapshots import get_snapshot_limit, list_update_snapshots
from consensus.queries.volumes.volume_groups import is_in_pool
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label

_NOT_POOLED = "it is not in the storage pool"


def needs_recovery_point(state: State, row: StackDeploy) -> bool:
    if not (state.storage_pools and get_snapshot_limit(state) and any(each.runs_new_code for each in row.changes)):
        return False
    return any(is_in_pool(state, volume.name) for volume in _list_volumes_stack_writes_to(state, row.stack))


def make_recovery_point(before: ReplacedObjects, after: ReplacedObjects) -> DeployPoint:
    """Build the recovery point of a deploy, which holds the old version of each object that the deploy changes."""

    def differ[T](old: Mapping[str, T], new: Mapping[str, T]) -> dict[str, T | None]:
        return {name: old.get(name) for name in sorted({*old, *new}) if old.get(name) != new.get(name)}

    apps, jobs = differ(before.apps, after.apps), differ(before.jobs, after.jobs)
    return DeployPoint(replaced=replace(before, apps=apps, jobs=jobs, policies=differ(before.policies, after.policies)))


def request_snapshots(draft: Draft, command: RequestDeployPoint) -> AnyOutcome:
    state = draft.state
    task = state.tasks.get(command.task_id)
    row = None if task is None else find_deploy_delaying_task_start(state, task)
    if task is None or row is None or row.point is None or row.point.is_pending:
        return Done()
    snapshots, missing, owner, repairs = (
        {},
        {},
        find_task_owner(state, task),
        rollback_needs_earlier_snapshots(state, row),
    )
    for volume in _list_volumes_stack_writes_to(state, row.stack):
        if reason := _explain_no_snapshot(state, volume):
            missing[volume.name] = reason
        else:
            snapshots[volume.name] = pre_update_snapshot.request_deploy_snapshot(
                draft, volume, row.id, owner, task.revision, is_repair=repairs
            )
    row = replace(row, point=replace(row.point, requested_at_s=draft.time_s, snapshots=snapshots, missing=missing))
    draft.put(row if snapshots else close_recovery_point(draft, row))
    return Done()


def record_snapshot(draft: Draft, command: RecordUpdateSnapshot) -> AnyOutcome:
    """Record an automatic snapshot, and close its deploy's recovery point if no more snapshots are pending."""
    known = list_update_snapshots(draft.state, command.volume)
    deploy = next((each.deploy for each in known if each.name == command.name), "")
    outcome = pre_update_snapshot.record_snapshot_result(draft, command)
    row = draft.state.stack_deploys.get(deploy)
    if row is None or isinstance(outcome, Refusal):
        return outcome
    if all(due.problem for due in list_due_snapshots(draft.state, row).values()):
        draft.put(close_recovery_point(draft, row))
    return outcome


def close_recovery_point_on_request(draft: Draft, command: CloseDeployPoint) -> AnyOutcome:
    if (row := draft.state.stack_deploys.get(command.deploy)) is not None:
        draft.put(close_recovery_point(draft, row))
    return Done()


def close_recovery_point(draft: Draft, row: StackDeploy) -> StackDeploy:
    """Close a deploy's recovery point, and return the updated row for the caller to store.

    Pending snapshots are cancelled, because they could otherwise be taken after a migration has changed the data.
    """
    point = row.point
    if point is None or not point.is_pending:
        return row
    missing = dict(point.missing)
    for name, due in list_due_snapshots(draft.state, row).items():
        missing[name] = due.problem or f"node {draft.state.volumes[name].node_id} did not take it in time"
        pre_update_snapshot.cancel_pending_snapshot(draft, name, due.name)
    snapshots = {name: key for name, key in point.snapshots.items() if name not in missing}
    warnings = (
        f"volume {strip_namespace(name)} has no snapshot from before this deploy: {reason}"
        for name, reason in sorted(missing.items())
        if reason != _NOT_POOLED
    )
    closed = replace(point, closed_at_s=draft.time_s, snapshots=snapshots, missing=dict(sorted(missing.items())))
    return replace(row, point=closed, warnings=(*row.warnings, *warnings))


def _list_volumes_stack_writes_to(state: State, stack: str) -> list[Volume]:
    """Return the volumes with data that the stack writes to, now or after its pending rollouts."""
    volumes: list[Volume] = []
    for app in list_rows_by_label(state, "apps", stack, STACK_LABEL, stack):
        volumes += pre_update_snapshot.list_volumes_written_by_workload(
            state, app.name, [app.spec, find_target_spec(state, app)]
        )
    for job in list_rows_by_label(state, "jobs", stack, STACK_LABEL, stack):
        volumes += pre_update_snapshot.list_volumes_written_by_workload(state, job.name, [job.spec])
    return [state.volumes[name] for name in sorted({volume.name for volume in volumes})]


def _explain_no_snapshot(state: State, volume: Volume) -> str:
    if not is_in_pool(state, volume.name):
        return _NOT_POOLED
    if is_node_lost_or_removed(state, str(volume.node_id)):
        return f"node {volume.node_id} was down"
    return "each node has its own data" if len(list_live_copies(state, volume.name)) > 1 else ""
