"""Queries about deploy recovery points: the local volume snapshots taken before a deploy starts new code.

These queries determine which containers must wait for the snapshots, and which point a rollback with data restores.
"""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from consensus.clock_steps import NO_STEPS, ClockJumps
from consensus.log.feature_levels import SECRET_VALUE_DEPLOYS, STACK_STATES
from consensus.model.namespace import strip_namespace
from consensus.model.pre_update_snapshot import UpdateSnapshot
from consensus.model.recovery_point import RecoveryPoint
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import POINT_FREEZE_S, SavedDeploy, StackDeploy, StackDeployStatus
from consensus.model.task import Task
from consensus.queries.backups.restores import has_data
from consensus.queries.backups.undo_copies import get_undo_retention_s
from consensus.queries.deploys.stack_deploys import find_newest_deploy, list_deploys
from consensus.queries.volumes.update_snapshots import list_update_snapshots
from consensus.store.state import State

_STARTING = (StackDeployStatus.APPLYING, StackDeployStatus.FINISHING, StackDeployStatus.FAILED)
"""A failed deploy that was not rolled back may still start containers, for example when a registry comes back."""


class LocalRecoveryPoint(Struct, frozen=True, kw_only=True):
    """The parts of a deploy's recovery point that still exist. Volumes are named without their namespace.

    Attributes:
        objects: all of the stack's objects before the deploy.
        spread_s: how far apart in time the snapshots may be; 0 if they are from the same instant.
        missing: for each volume that cannot be restored, the reason.
        is_complete: whether all named volumes have a snapshot. Anonymous volumes may be missing, because users cannot
            put them in the storage pool that supports snapshots.
    """

    objects: ReplacedObjects
    at_s: float
    spread_s: float
    snapshots: dict[str, str]
    missing: dict[str, str]
    is_complete: bool
    deploy: SavedDeploy | None = None


def find_task_owner(state: State, task: Task) -> str:
    """Return the key of the app or job that a task belongs to, including for a deployment hook's task."""
    deployment = state.deployments.get(task.app)
    return task.app if deployment is None else deployment.app


def find_deploy_delaying_task_start(state: State, task: Task) -> StackDeploy | None:
    """Return the deploy whose recovery point must be finished before the task may start, or None."""
    row = find_newest_deploy(state, state.specs[task.app, task.revision].namespace)
    if row is None or row.point is None or row.point.closed_at_s is not None:
        return None
    if row.status not in _STARTING or row.rollback_changes is not None:
        return None
    name = strip_namespace(find_task_owner(state, task))
    # A restart of an old replica must not depend on a leader.
    is_new = task.status.started_at_s is None
    # An unchanged migration runs again, and may find new files.
    is_started = any(each.name == name and (each.runs_new_code or each.change == "start") for each in row.changes)
    return row if is_new and is_started else None


def list_deploys_awaiting_snapshots(state: State) -> list[StackDeploy]:
    """Return the deploys that are waiting for snapshots."""
    due = {each.deploy for row in state.update_snapshots.values() for each in row.snapshots if each.due_for}
    return [state.stack_deploys[key] for key in sorted(due) if key]


def list_due_snapshots(state: State, row: StackDeploy) -> dict[str, UpdateSnapshot]:
    """Return the snapshots of the deploy's recovery point that have not been taken yet, by volume."""
    return {
        volume: each
        for volume, name in sorted(row.point.snapshots.items() if row.point else ())
        for each in list_update_snapshots(state, volume)
        if each.name == name and each.due_for
    }


def list_deploys_undone_by_rollback(state: State, stack: str, to: int | None = None) -> list[StackDeploy]:
    """Return the deploys that a rollback undoes, oldest first.

    These are the deploy that replaced the target version, and the attempts that followed it. By default, the target is
    the last version that worked before the newest change. With `to`, the target is the state in which deploy number
    `to` was just before a later deploy replaced it.
    """
    rows = list_deploys(state, stack)
    changes = [row for row in rows if not (row.changes_nothing or _only_reconfigures(state, row))]
    if to is None:
        first = max((row.first_attempt_number for row in changes if row.source.kind != "rollback"), default=0)
    else:
        outcomes = {row.first_attempt_number: row.status for row in changes if row.first_attempt_number > to}
        lasting = (number for number, status in outcomes.items() if status is not StackDeployStatus.ROLLED_BACK)
        first = next(lasting, max(outcomes, default=0))
    undone = [row for row in rows if row.first_attempt_number == first]
    return undone if undone and undone[0].number == first else []


def _only_reconfigures(state: State, row: StackDeploy) -> bool:
    """Return whether a deploy changes only domains, ports or replica counts, and so cannot affect the data."""
    # A service that gets a new value of a secret is updated without a changed field.
    has_new_values = any(each.runs_new_code and each.change == "update" and not each.fields for each in row.changes)
    if has_new_values and state.feature_level >= SECRET_VALUE_DEPLOYS:
        return False
    return bool(row.source.settings) and all(
        {*each.fields} <= {"routes", "ports", "replicas"} and each.change != "create" for each in row.changes
    )


def continues_failed_deploy(state: State, earlier: StackDeploy, later: StackDeploy) -> bool:
    """Return whether the deploy `later` continues a series of failed attempts.

    It does if the stack has had no working version since `earlier`, its newest deploy so far.
    """
    if not earlier.status.is_final:
        # A queued deploy waits for the earlier one's migration, or aborts its rollouts.
        interrupts = later.status is StackDeployStatus.QUEUED and state.feature_level >= STACK_STATES
        is_unproven = earlier.mode == "atomic" or bool(later.down) or interrupts
        return bool(earlier.checkpoint or earlier.continues) and is_unproven
    return earlier.status is StackDeployStatus.FAILED and any(each.name in later.down for each in earlier.failures)


def find_deploy_with_snapshots(undone: Sequence[StackDeploy]) -> StackDeploy | None:
    """Return the first of these deploys that started new code, or None if it took no recovery point first."""
    for row in undone:
        if row.point is not None and row.point.closed_at_s is not None:
            return row
        if row.point is None and any(each.runs_new_code for each in row.changes):
            return None
    return None


def rollback_needs_earlier_snapshots(state: State, row: StackDeploy) -> bool:
    """Return whether rolling back `row`, the newest deploy, needs an earlier deploy's snapshots.

    Retention must then keep those snapshots.
    """
    return find_deploy_with_snapshots(list_deploys_undone_by_rollback(state, row.stack)) is not None


def find_local_recovery_point(state: State, undone: Sequence[StackDeploy]) -> LocalRecoveryPoint | None:
    """Return the recovery point from before these deploys, or None if they took none."""
    holder = find_deploy_with_snapshots(undone)
    if holder is None or (point := holder.point) is None:
        return None
    missing = dict(point.missing)
    for volume, key in point.snapshots.items():
        snapshot = state.volumes.get(key)
        if snapshot is None or not snapshot.is_snapshot_of(volume) or volume not in state.volumes:
            missing[volume] = "its snapshot was deleted"
        elif not has_data(state, snapshot):
            missing[volume] = f"its snapshot on node {snapshot.node_id} is unavailable"
    new, first = next((row.objects, row.point) for row in undone if row.point is not None)
    old = first.replaced
    objects = replace(old, apps=new.apps | old.apps, jobs=new.jobs | old.jobs, policies=new.policies | old.policies)
    specs = filter(None, (*objects.apps.values(), *objects.jobs.values()))
    mounts = [mount for spec in specs for mount in spec.all_volume_mounts]
    snapshots = {strip_namespace(volume): key for volume, key in point.snapshots.items() if volume not in missing}
    at_s = point.requested_at_s or 0.0
    spread_s = (point.closed_at_s or at_s) - at_s
    return LocalRecoveryPoint(
        objects=objects,
        at_s=at_s,
        spread_s=spread_s if spread_s > POINT_FREEZE_S and len(snapshots) > 1 else 0.0,
        snapshots=snapshots,
        missing={strip_namespace(volume): reason for volume, reason in sorted(missing.items())},
        is_complete=bool(snapshots)
        and not any(each.may_refer_to(strip_namespace(name)) for each in mounts for name in missing),
        deploy=first.deploy,
    )


def list_pre_deploy_backups_to_keep(
    state: State, stack: str, newest_first: Sequence[RecoveryPoint], now_s: float, steps: ClockJumps = NO_STEPS
) -> list[str]:
    """Return a list with the id of the last complete backup before a recent deploy, if there is one.

    Retention must keep that backup, so that later backups of damaged data do not displace it.
    """
    undone = list_deploys_undone_by_rollback(state, stack)
    if not undone or now_s > undone[-1].created_at_s + steps.delay_s(undone[-1].created_at_s) + get_undo_retention_s(
        state
    ):
        return []
    cluster_id, deploy = "" if state.cluster is None else state.cluster.id, undone[0].creation
    return [each.id for each in newest_first if each.complete and deploy.is_after(each.get_moment(cluster_id))][:1]


def advise_data_rollback(state: State, stack: str) -> str:
    """Return advice on rolling back both code and data, or "" if there is no known snapshot or backup for that."""
    if not (undone := list_deploys_undone_by_rollback(state, stack)):
        return ""
    local, backups, policy = (
        find_local_recovery_point(state, undone),
        state.stack_backups.get(stack),
        state.backup_policy,
    )
    has_backup = bool(backups and backups.last_good and policy and policy.created_at_s < undone[0].created_at_s)
    command, since = f"hivemind stack rollback {stack} --with-data", f"before deploy {undone[0].number}"
    if local is not None and local.is_complete:
        return f"`{command}` restores the code and the data from {since}"
    if has_backup:
        return f"`{command}` restores the newest backup from {since}"
    if local is not None and local.snapshots:
        return f"`{command} --partial` restores the code and the volumes {', '.join(local.snapshots)} from {since}"
    return ""
