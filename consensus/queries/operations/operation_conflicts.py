"""Mutual exclusion between long-running operations, such as backups, deploys, restores and drains.

Each running operation holds claims on volumes, apps and nodes (`operation_claims.py`). Before the state machine stops a
task or switches a volume, it looks up that `OperationStep` in the conflict table `RULES`, and the step runs, waits or
is refused. Failover, fencing, cancellation, shutdown and the replacement of lost replicas are not steps, so they never
wait.

Waits must not form a cycle. To prevent deadlock, a waiting operation does not yet claim what its next stage needs, and
no step may wait for an activity that is itself waiting for the step's operation.
"""

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from consensus.log.feature_levels import OPERATIONS
from consensus.model.app import App
from consensus.model.database import Database
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.namespace import strip_namespace
from consensus.model.operation import Operation, OperationStage, OperationStep
from consensus.model.restore import Restore
from consensus.model.task import Task, TaskState
from consensus.model.volume_group import VolumeGroup
from consensus.queries.apps.dependencies import is_migration
from consensus.queries.apps.stop_order import may_be_running
from consensus.queries.backups import restores
from consensus.queries.deploys.stack_deploys import list_desired_replicas
from consensus.queries.operations.operation_claims import (
    ClaimedObjects,
    OperationClaim,
    list_app_volumes,
    list_claims,
    list_migration_volumes,
    list_namespaces_claiming_node,
    make_restore_scope,
)
from consensus.queries.operations.reboots import find_running_reboot
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed
from consensus.queries.volumes.data_holds import is_held
from consensus.queries.volumes.single_writer_rule import waits_only_for_task_to_stop
from consensus.queries.volumes.volume_groups import list_group_tasks, list_placed_group_tasks
from consensus.store import secondary_indexes
from consensus.store.state import State


class ConflictRule(Struct, frozen=True):
    """A row of the conflict table: the activities that a step waits for, and those during which it is refused.

    The step runs concurrently with all other activities.
    """

    waits: tuple[OperationStage, ...] = ()
    refused: tuple[OperationStage, ...] = ()


_A = OperationStage
_RESTORE = (_A.RESTORE_FETCH, _A.RESTORE_SWAP)
_UPGRADE = (_A.UPGRADE_CHECK, _A.UPGRADE_CONVERSION)
_IRREPLACEABLE = (*_UPGRADE, _A.DATA_HOLD)
"""During these activities, a database's container must not be replaced."""
_ONE_VOLUME = (_A.VOLUME_RESTORE, _A.POINT_RESTORE, _A.DUMP_LOAD)
_DATA_WORK = (*_RESTORE, *_ONE_VOLUME, *_UPGRADE)
_PARTIAL_DATA = (_A.RESTORE_SWAP, _A.RESTORE_INCOMPLETE, _A.DUMP_LOAD, _A.UPGRADE_CONVERSION)

RULES: Mapping[OperationStep, ConflictRule] = {
    OperationStep.STACK_BACKUP: ConflictRule(
        (_A.DEPLOY, _A.HELM_CHANGE, _A.MIGRATION, _A.RESTORE_FETCH, _A.RESTORE_START, _A.UPGRADE_CHECK, *_PARTIAL_DATA)
    ),
    OperationStep.VOLUME_BACKUP: ConflictRule((*_PARTIAL_DATA, _A.MOVE)),
    OperationStep.DEPLOY: ConflictRule(
        (_A.MIGRATION, _A.RESTORE_FETCH, _A.RESTORE_START), (_A.RESTORE_SWAP, _A.RESTORE_INCOMPLETE)
    ),
    OperationStep.SETTINGS_CHANGE: ConflictRule(
        (_A.MIGRATION,), (*_RESTORE, _A.RESTORE_START, _A.RESTORE_INCOMPLETE, _A.DEPLOY_PENDING)
    ),
    OperationStep.ROLLOUT: ConflictRule((_A.MIGRATION, _A.DUMP_LOAD), _IRREPLACEABLE),
    OperationStep.MIGRATION: ConflictRule((_A.POINT_RESTORE, *_PARTIAL_DATA, _A.MOVE)),
    OperationStep.RESTORE: ConflictRule((), (_A.DUMP_LOAD, *_IRREPLACEABLE)),
    OperationStep.RESTORE_STOP: ConflictRule((_A.HELM_CHANGE, _A.MIGRATION, *_ONE_VOLUME, *_IRREPLACEABLE, _A.MOVE)),
    OperationStep.VOLUME_RESTORE: ConflictRule(
        (_A.MIGRATION, *_RESTORE, _A.POINT_RESTORE, *_UPGRADE, _A.MOVE), (_A.VOLUME_RESTORE, _A.DUMP_LOAD, _A.DATA_HOLD)
    ),
    OperationStep.UNDO: ConflictRule(
        (_A.MIGRATION, *_RESTORE, _A.VOLUME_RESTORE, _A.POINT_RESTORE, _A.MOVE), (_A.DUMP_LOAD, *_IRREPLACEABLE)
    ),
    OperationStep.UPGRADE: ConflictRule((*_RESTORE, _A.RESTORE_START, *_ONE_VOLUME, _A.MOVE), _IRREPLACEABLE),
    OperationStep.UPGRADE_CONVERSION: ConflictRule((_A.MIGRATION, _A.MOVE, _A.DATA_HOLD)),
    OperationStep.MOVE: ConflictRule((_A.MIGRATION, *_DATA_WORK, _A.DATA_HOLD)),
    OperationStep.VOLUME_DELETE: ConflictRule((), (*_DATA_WORK, _A.MOVE)),
    OperationStep.DRAIN: ConflictRule((_A.MIGRATION, *_DATA_WORK, _A.DATA_HOLD)),
    OperationStep.LEAVE: ConflictRule((_A.HELM_CHANGE, _A.MIGRATION, *_DATA_WORK, _A.DATA_HOLD, _A.RESTORE_UNDOABLE)),
    OperationStep.DAEMON_RESTART: ConflictRule((_A.HELM_CHANGE, *_DATA_WORK)),
    OperationStep.CLUSTER_MAINTENANCE: ConflictRule((), (_A.REBOOT, _A.CLUSTER_UPGRADE)),
}
"""The conflict table. The table in the manual is generated from it with `python -m scripts.conflict_table`."""


def list_conflicting_claims(
    state: State, step: OperationStep, stack: str, scope: ClaimedObjects | None = None
) -> Iterator[OperationClaim]:
    """Yield the claims that prevent a step from running now. Without `scope`, the step affects the whole namespace.

    Below the feature level that introduced the conflict table, Raft commands are checked only against the older rules
    in `apply.legacy_conflicts`. Backups and daemon restarts wait at any level, because their waiting does not affect
    the result of any Raft command.
    """
    if state.feature_level < OPERATIONS and step not in (OperationStep.STACK_BACKUP, OperationStep.DAEMON_RESTART):
        return
    for claim in list_claims(state, stack, (*RULES[step].refused, *RULES[step].waits)):
        if scope is None or scope.overlaps(claim.scope):
            yield claim


def find_conflicting_claim(
    state: State, step: OperationStep, stack: str, scope: ClaimedObjects | None = None
) -> OperationClaim | None:
    return next(list_conflicting_claims(state, step, stack, scope), None)


def explain_step_refusal(state: State, step: OperationStep, stack: str, scope: ClaimedObjects | None = None) -> str:
    """Return why a step is refused rather than queued, or "" if it is not refused."""
    claims = list_claims(state, stack, RULES[step].refused) if state.feature_level >= OPERATIONS else ()
    return next((each.explain_refusal() for each in claims if scope is None or scope.overlaps(each.scope)), "")


def describe_wait(claim: OperationClaim | None) -> str:
    return "" if claim is None else f"waiting for {claim.describe()}"


def describe_wait_in_status(state: State, claim: OperationClaim | None) -> str:
    """Like `describe_wait`, for deploys and backups, which routinely wait for each other's steps."""
    return "" if claim is None else f"waiting for {claim.describe_in_status(state)}"


def find_volume_conflict(state: State, step: OperationStep, volume: str) -> OperationClaim | None:
    return find_conflicting_claim(
        state, step, state.volumes[volume].namespace, ClaimedObjects(volumes=frozenset([volume]))
    )


def list_node_conflicts(state: State, step: OperationStep, node_id: str) -> list[OperationClaim]:
    """Return the claims of operations that need a node and so block `step`.

    The list is empty for a lost node, because those operations cannot make progress there.
    """
    if is_node_lost_or_removed(state, node_id):
        return []
    scope = ClaimedObjects(nodes=frozenset([node_id]))
    claims = (
        each
        for stack in list_namespaces_claiming_node(state, node_id)
        for each in list_conflicting_claims(state, step, stack, scope)
    )
    return [each for each in claims if not _is_overridden_by_reboot(state, each, node_id)]


def _is_overridden_by_reboot(state: State, claim: OperationClaim, node_id: str) -> bool:
    """Return whether a reboot with `--accept-gap` overrides a migration's claim.

    This keeps a hung migration from blocking the reboot.
    """
    run = find_running_reboot(state)
    return (
        claim.activity is OperationStage.MIGRATION
        and run is not None
        and run.accept_gap
        and run.step.node_id == node_id
    )


def find_operation_conflict(state: State, row: Operation) -> OperationClaim | None:
    return find_conflicting_claim(state, row.step, row.stack, make_operation_scope(row))


def make_operation_scope(row: Operation) -> ClaimedObjects | None:
    return ClaimedObjects(volumes=frozenset(filter(None, [row.volume]))) if row.stack else None


def find_data_replace_conflict(state: State, step: OperationStep, volume: str) -> OperationClaim | None:
    """Return the claim that prevents replacing a volume's data, or None.

    There is no conflict if an operation has already waited for and acquired a claim to replace that data.
    """
    scope, stack = ClaimedObjects(volumes=frozenset([volume])), state.volumes[volume].namespace
    turns = (each for each in list_claims(state, stack, _ONE_VOLUME) if each.id in state.operations)
    return (
        None if any(scope.overlaps(each.scope) for each in turns) else find_conflicting_claim(state, step, stack, scope)
    )


def find_move_conflict(state: State, group: VolumeGroup) -> OperationClaim | None:
    """Return the claim that prevents a volume group's move from stopping its tasks, or None."""
    if group.is_stopping or _is_move_urgent(state, group):
        return None
    claims = list_conflicting_claims(
        state, OperationStep.MOVE, group.namespace, ClaimedObjects(volumes=frozenset(group.volumes))
    )
    for claim in claims:
        # The databases that load a restore's dumps cannot start until their volumes are in the storage pool.
        is_awaited = claim.activity is OperationStage.RESTORE_SWAP and state.restores[claim.id].is_swapped
        if not (
            _is_overridden_by_reboot(state, claim, group.writer)
            or (is_awaited and not list_placed_group_tasks(state, group))
        ):
            return claim
    return None


def _is_move_urgent(state: State, group: VolumeGroup) -> bool:
    """Return whether a volume group's move is urgent.

    It is if its apps cannot run on the current writer node, or if that node is about to go away.
    """
    writer = state.nodes.get(group.writer)
    if writer is None or writer.evacuated or (group.handover is not None and group.handover.reason == "shutdown"):
        return True
    if group.promotion is None or group.promotion.node_id != writer.id or list_placed_group_tasks(state, group):
        return False
    return any(task.wanted and task.is_unschedulable and not task.run for task in list_group_tasks(state, group))


def find_restore_conflict(state: State, row: Restore) -> OperationClaim | None:
    """Return the claim that prevents a restore from stopping its stack, or None."""
    if row.kind == "cluster":
        return None
    scope = make_restore_scope(state, row)
    if not (claims := list(list_conflicting_claims(state, OperationStep.RESTORE_STOP, row.stack))):
        return None
    spared = frozenset(restores.list_untouched_workloads(state, row))
    apps = frozenset(
        spec.name for spec in restores.list_workloads(state, row.stack) if strip_namespace(spec.name) not in spared
    )
    touched = ClaimedObjects(volumes=scope.volumes, apps=apps)
    # A migration cannot finish without its data.
    is_healing = row.lacks_data or any(_has_volume_lost_data(state, key) for key in scope.volumes)
    ignored: Collection[OperationStage] = (OperationStage.MIGRATION, OperationStage.HELM_CHANGE) if is_healing else ()
    return next((each for each in claims if each.activity not in ignored and touched.overlaps(each.scope)), None)


def _has_volume_lost_data(state: State, key: str) -> bool:
    if (volume := state.volumes.get(key)) is None or volume.node_id is None:
        return False
    copy = find_live_copy(state, key, volume.node_id)
    return is_node_lost_or_removed(state, volume.node_id) or (copy is not None and copy.status == "missing")


def find_rollout_conflict(state: State, rollout: Deployment) -> OperationClaim | None:
    """Return the claim that prevents a rollout from replacing replicas, or None.

    A migration that was created with or after the rollout may be waiting for the new replicas, so it is ignored.
    """
    tasks = state.list_app_tasks(rollout.app)
    if rollout.in_place or not any(task.node_id is not None and not task.status.state.terminal for task in tasks):
        return None
    volumes = list_app_volumes(state, rollout.app)
    if not volumes and not is_migration(state, state.apps[rollout.app]):
        return None
    claims = list_conflicting_claims(
        state, OperationStep.ROLLOUT, rollout.namespace, ClaimedObjects(volumes=volumes, apps=frozenset([rollout.app]))
    )
    is_back = rollout.status is DeploymentStatus.ROLLING_BACK
    began_s = rollout.step_at_s if is_back else rollout.started_at_s or rollout.created_at_s
    return next(
        (each for each in claims if each.activity is not OperationStage.MIGRATION or each.since_s < began_s), None
    )


def find_rollback_conflict(state: State, app: App) -> OperationClaim | None:
    """Return the claim that prevents the app's rollback from stopping replicas, or None.

    Failing replicas are replaced immediately.
    """
    rollout = state.find_active_deployment(app)
    if rollout is None or rollout.status is not DeploymentStatus.ROLLING_BACK:
        return None
    newer = [task for task in state.list_app_tasks(app.name) if task.wanted and task.revision != app.revision]
    return find_rollout_conflict(state, rollout) if newer and all(map(state.serves, newer)) else None


def find_restart_conflict(state: State, app: App) -> OperationClaim | None:
    """Return the claim that prevents a restart from replacing replicas, or None.

    Replicas that fail or lose their node are replaced immediately.
    """
    migrates = is_migration(state, app)
    if not app.generation or not (migrates or app.spec.all_volume_mounts):
        return None
    old = [task for task in list_desired_replicas(state, app) if task.generation != app.generation]
    if not old or not all(_may_delay_restart(state, task, migrates) for task in old):
        return None
    scope = ClaimedObjects(volumes=list_app_volumes(state, app.name), apps=frozenset([app.name]))
    claims = list_conflicting_claims(state, OperationStep.ROLLOUT, app.spec.namespace, scope)
    # A migration that is waiting for these replicas to end must not block their replacement.
    return next((each for each in claims if not _claim_awaits_tasks(state, each, old)), None)


def _may_delay_restart(state: State, task: Task, migrates: bool) -> bool:
    if task.node_id is None or is_node_lost_or_removed(state, task.node_id) or state.nodes[task.node_id].evacuated:
        return False
    return task.status.state <= TaskState.RUNNING if migrates else state.serves(task)


def _claim_awaits_tasks(state: State, claim: OperationClaim, tasks: list[Task]) -> bool:
    return any(waits_only_for_task_to_stop(own, task) for own in state.list_app_tasks(claim.id) for task in tasks)


def explain_database_change_refusal(state: State, app: str) -> str:
    """Return why a database upgrade or data hold forbids changing the app's spec or replicas, or ""."""
    if app not in state.databases and not is_held(state, app):
        return ""
    stack = state.databases[app].namespace if app in state.databases else state.apps[app].spec.namespace
    return explain_step_refusal(state, OperationStep.ROLLOUT, stack, ClaimedObjects(apps=frozenset([app])))


def find_upgrade_conflict(state: State, database: Database, step: OperationStep) -> OperationClaim | None:
    """Return the claim that blocks the check or conversion step of a database's major upgrade, or None."""
    volumes = frozenset([] if database.data is None else [database.data.volume])
    return find_conflicting_claim(
        state, step, database.namespace, ClaimedObjects(volumes=volumes, apps=frozenset([database.app]))
    )


def is_migration_task(state: State, task: Task) -> bool:
    """Return whether the task may migrate data: it is a migration, a hook, or a stack's job without a schedule."""
    if not task.run:
        return task.app in state.apps and is_migration(state, state.apps[task.app])
    stack = state.specs[task.app, task.revision].namespace
    return task.app in state.deployments or task.app in state.get_indexed_keys(secondary_indexes.MIGRATION_JOBS, stack)


def find_migration_conflict(state: State, task: Task) -> OperationClaim | None:
    """Return the claim that prevents a migration or hook from being scheduled. Returns None for other tasks."""
    stack = state.specs[task.app, task.revision].namespace
    if not is_migration_task(state, task):
        return None
    if state.feature_level >= OPERATIONS and not task.run and _has_migration_still_stopping(state, task.app):
        return OperationClaim(
            activity=OperationStage.MIGRATION, id=task.app, stack=stack, title="its previous run to stop"
        )
    if find_conflicting_claim(state, OperationStep.MIGRATION, stack) is None:
        return None
    claims = list_conflicting_claims(
        state, OperationStep.MIGRATION, stack, ClaimedObjects(volumes=list_migration_volumes(state, task))
    )
    # A database that loads a restore's dump may depend on a one-shot, which the restore runs.
    own = (
        ()
        if restores.is_task_blocked_by_restore(state, task)
        else (OperationStage.RESTORE_SWAP, OperationStage.RESTORE_INCOMPLETE)
    )
    return next((each for each in claims if each.activity not in own), None)


def _has_migration_still_stopping(state: State, app: str) -> bool:
    """Return whether a stopped run of the migration may still be working.

    A stopped container keeps running during its grace period, and until the apps that depend on it have stopped.
    """
    return any(not task.wanted and may_be_running(state, task) for task in state.list_app_tasks(app))


def explain_backup_delay(state: State, stack: str) -> str:
    """Describe the operation that a backup must wait for, or return "" if there is none.

    During such an operation, the stack's code and data may not match.
    """
    return describe_wait_in_status(state, find_conflicting_claim(state, OperationStep.STACK_BACKUP, stack))
