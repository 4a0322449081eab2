"""Lists the long-running operations that are waiting for another operation, with user-facing descriptions."""

from collections.abc import Callable, Iterator
from functools import partial

from msgspec import Struct

from consensus.model.backup import BackupSchedule
from consensus.model.cron_schedule import next_due_s
from consensus.model.database import Database
from consensus.model.deployment import DeploymentStatus
from consensus.model.namespace import strip_namespace
from consensus.model.operation import OperationStep
from consensus.model.restore import RestoreStatus
from consensus.model.stack_deploy import StackDeployStatus
from consensus.model.task_wait_reasons import AwaitsOperation
from consensus.queries.backups import stack_backups
from consensus.queries.backups.restores import find_restore_in_progress
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.operations import operation_conflicts
from consensus.queries.operations.operation_claims import OperationClaim, is_alive, list_operations
from consensus.queries.volumes.databases import find_current_data_facts
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys


class WaitingOperation(Struct, frozen=True):
    """An operation that is waiting for another one.

    `awaited` describes the blocking operation.
    """

    title: str
    awaited: str

    def describe(self) -> str:
        return f"{self.title} is waiting for {self.awaited}"


def list_waiting_operations(state: State, stack: str, now_s: float) -> list[WaitingOperation]:
    """Return the operations in a namespace that are waiting for another operation, as its status shows them."""
    describe = partial(OperationClaim.describe_in_status, state=state)
    schedules = list_keys(state, "backup_schedules", stack)
    backups = (each for key in schedules for each in list_waiting_volume_backups(state, key, now_s, describe))
    return [*list_waiting_except_volume_backups(state, stack, now_s, describe), *backups]


def list_waiting_volume_backups(
    state: State, key: str, now_s: float, describe: Callable[[OperationClaim], str]
) -> list[WaitingOperation]:
    """Return the due backup of a volume's backup schedule, if it is waiting for another operation."""
    schedule = state.backup_schedules[key]
    claim = find_backup_blocker(state, schedule, now_s)
    return (
        [WaitingOperation(f"the backup of volume {strip_namespace(schedule.spec.volume)}", describe(claim))]
        if claim
        else []
    )


def list_waiting_except_volume_backups(
    state: State, stack: str, now_s: float, describe: Callable[[OperationClaim], str]
) -> list[WaitingOperation]:
    """Return the operations in a namespace that are waiting for another operation.

    The backups that volume backup schedules make are left out.
    """
    waiters = [
        WaitingOperation(title, describe(claim))
        for title, claim in _list_due_steps_and_blockers(state, stack, now_s)
        if claim
    ]
    for key in state.find(secondary_indexes.ACTIVE_UPGRADES, stack):
        if awaited := describe_upgrade_blocker(state, state.databases[key]):
            waiters.append(WaitingOperation(f"the upgrade of database {strip_namespace(key)}", awaited))
    hooked = (key for key in state.find(secondary_indexes.ACTIVE_ROLLOUTS, stack) if state.deployments[key].hook_runs)
    owners = (
        *state.find(secondary_indexes.APPS_BY_STACK, stack),
        *state.find(secondary_indexes.MIGRATION_JOBS, stack),
        *hooked,
    )
    for owner in owners if state.unplaced_task_ids else ():
        waits = (task.waits_for for task in state.list_app_tasks(owner) if task.wanted and task.node_id is None)
        if wait := next((each for each in waits if isinstance(each, AwaitsOperation)), None):
            waiters.append(WaitingOperation(f"the migration {strip_namespace(owner)}", wait.description))
    return waiters


def list_operations_delaying_drain(state: State, node_id: str) -> list[WaitingOperation]:
    """Return an entry for each operation that the node's drain is waiting for."""
    claims = (
        operation_conflicts.list_node_conflicts(state, OperationStep.DRAIN, node_id)
        if state.nodes[node_id].draining
        else ()
    )
    return [WaitingOperation(f"the drain of node {node_id}", each.describe()) for each in claims]


def describe_upgrade_blocker(state: State, database: Database) -> str:
    """Describe what a database's major upgrade is waiting for, or return "" if it is not waiting."""
    if database.upgrade is None or not database.upgrade.waits:
        return ""
    step = OperationStep.UPGRADE if database.upgrade.waits == "check" else OperationStep.UPGRADE_CONVERSION
    if (claim := operation_conflicts.find_upgrade_conflict(state, database, step)) is not None:
        return claim.describe()
    if step is OperationStep.UPGRADE and (rollout := state.apps[database.app].rollout):
        return f"the update of {strip_namespace(database.app)} (`hivemind deployment rollback {rollout}` ends it)"
    return "" if find_current_data_facts(state, database) else "the database to start with its present data"


def find_backup_blocker(state: State, schedule: BackupSchedule, now_s: float) -> OperationClaim | None:
    """Return the claim that blocks a volume's due backup, or None."""
    spec = schedule.spec
    if schedule.running is not None or (spec.suspended and not schedule.is_requested):
        return None
    claim = operation_conflicts.find_volume_conflict(state, OperationStep.VOLUME_BACKUP, spec.volume)
    if claim is None or schedule.is_requested or schedule.run_now or schedule.failures:
        return claim
    return claim if next_due_s(spec.schedule, spec.time_zone, schedule.scheduled_until_s) <= now_s else None


def _list_due_steps_and_blockers(state: State, stack: str, now_s: float) -> Iterator[tuple[str, OperationClaim | None]]:
    """Yield (description, blocking claim or None) for each operation whose next step is due."""
    restore, deploy = find_restore_in_progress(state, stack), find_deploy_in_progress(state, stack)
    if restore and restore.status is RestoreStatus.FETCHING and all(each.is_fetched for each in restore.volumes):
        yield f"restore {restore.number} of stack {stack}", operation_conflicts.find_restore_conflict(state, restore)
    is_reverting = deploy and deploy.status is StackDeployStatus.ROLLING_BACK and deploy.rollback_changes is None
    if deploy and (deploy.status is StackDeployStatus.QUEUED or is_reverting):
        yield f"deploy {deploy.number}", operation_conflicts.find_conflicting_claim(state, OperationStep.DEPLOY, stack)
    for rollout in map(state.deployments.__getitem__, state.find(secondary_indexes.ACTIVE_ROLLOUTS, stack)):
        if rollout.status is DeploymentStatus.IN_PROGRESS and rollout.step == 0:
            yield (
                f"the update of {strip_namespace(rollout.app)}",
                operation_conflicts.find_rollout_conflict(state, rollout),
            )
        elif rollout.status is DeploymentStatus.ROLLING_BACK and rollout.app in state.apps:
            claim = operation_conflicts.find_rollback_conflict(state, state.apps[rollout.app])
            yield f"the rollback of {strip_namespace(rollout.app)}", claim
    for key in state.find(secondary_indexes.APPS_BY_STACK, stack):
        yield (
            f"the restart of {strip_namespace(key)}",
            operation_conflicts.find_restart_conflict(state, state.apps[key]),
        )
    for row in list_operations(state, stack):
        if row.is_waiting and is_alive(state, row):
            yield row.title, operation_conflicts.find_operation_conflict(state, row)
    for group in map(state.volume_groups.__getitem__, state.find(secondary_indexes.MOVING_GROUPS, stack)):
        yield (
            f"the move of volume {strip_namespace(group.volumes[0])}",
            operation_conflicts.find_move_conflict(state, group),
        )
    backup = stack_backups.get_stack_backup_state(state, stack)
    if (
        state.backup_policy is None
        or backup.running is not None
        or not stack_backups.is_covered_by_policy(state, stack)
    ):
        return
    claim = operation_conflicts.find_conflicting_claim(state, OperationStep.STACK_BACKUP, stack)
    if claim is not None and (backup.is_requested or stack_backups.compute_next_backup_s(state, stack, now_s) <= now_s):
        yield "the backup", claim


def list_namespaces_that_may_wait(state: State) -> set[str]:
    """Return the namespaces in which an operation might be waiting."""
    busy = (
        secondary_indexes.OPEN_DEPLOYS,
        secondary_indexes.ACTIVE_ROLLOUTS,
        secondary_indexes.ACTIVE_UPGRADES,
        secondary_indexes.MOVING_GROUPS,
        secondary_indexes.OPERATIONS_BY_STACK,
        secondary_indexes.HELM_CHANGES,
        secondary_indexes.MIGRATION_JOBS,
    )
    stacks = {stack for lookup in busy for stack in state.list_terms(lookup)}
    stacks.update(state.list_terms(secondary_indexes.RESTORES_BY_STACK))
    loading = (state.live_copies[key].volume for key in state.get_indexed_keys(secondary_indexes.LOADING_COPIES, True))
    return stacks.union(state.volumes[key].namespace for key in loading if key in state.volumes) - {""}
