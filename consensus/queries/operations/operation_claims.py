"""Computes claims: the volumes, apps and nodes that each long-running operation is currently using.

Claims act as locks between operations such as backups, deploys and restores. They are derived from the operations' own
rows rather than stored, so a claim can never leak. `operation_conflicts.py` decides which claims conflict.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from msgspec import Struct

from consensus.log.feature_levels import DATA_HOLDS
from consensus.model.alert import AlertKind
from consensus.model.app_spec import RELEASE_LABEL
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.operation import Operation, OperationStage
from consensus.model.restore import Restore, RestoreStatus
from consensus.model.secret import RELEASE_PREFIX
from consensus.model.stack_deploy import StackDeployStatus
from consensus.model.task import Task
from consensus.model.update_strategy import RollingUpdate, Simple
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps.dependencies import list_transitive_dependencies
from consensus.queries.backups import restore_undo, restores
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.operations.migrations import list_running_migrations
from consensus.queries.operations.reboots import find_running_reboot
from consensus.queries.volumes import data_holds
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys

CLUSTER = ""
"""The placeholder stack name for operations on the whole cluster."""
CLAIM_TABLES = ("alerts", "databases", "live_copies", "operations", "runs", "secrets", "volume_groups")
"""The tables that claims are derived from, in addition to the tables of apps, nodes, deploys and restores."""


class ClaimedObjects(Struct, frozen=True, kw_only=True):
    """The objects that an operation uses, by their keys. `apps` includes jobs."""

    volumes: frozenset[str] = frozenset()
    apps: frozenset[str] = frozenset()
    nodes: frozenset[str] = frozenset()

    def overlaps(self, other: ClaimedObjects) -> bool:
        return bool(self.volumes & other.volumes or self.apps & other.apps or self.nodes & other.nodes)


class OperationClaim(Struct, frozen=True, kw_only=True):
    """The claim of a long-running operation in its current stage.

    Attributes:
        id: the key of the operation's row.
        title: a description for messages, such as ``the migration migrate``.
        fact: the sentence that explains why another operation is refused. By default, it is the `title` followed by "is
            in progress".
        wait: the CLI command that waits for the operation to end; "" if there is none.
        cancel: the CLI command that ends the operation; "" if there is none.
        since_s: when the operation began, in Unix seconds.
    """

    activity: OperationStage
    id: str
    stack: str
    title: str
    fact: str = ""
    wait: str = ""
    cancel: str = ""
    since_s: float = 0.0
    scope: ClaimedObjects = ClaimedObjects()

    def describe(self) -> str:
        """Describe the operation, for use after "waiting for" in a message."""
        return f"{self.title} (`{self.cancel}` ends it)" if self.cancel else self.title

    def describe_in_status(self, state: State) -> str:
        """Describe the operation for a status line, which suggests cancelling it only if the wait is abnormal.

        That is so if the operation cannot end without a user, or if the stack has an alert about a long wait.
        """
        needs_user = self.activity in (OperationStage.RESTORE_INCOMPLETE, OperationStage.RESTORE_UNDOABLE)
        is_overdue = AlertKind.OPERATION_WAITS.get_lifecycle_id(self.stack) in state.alerts
        return self.describe() if needs_user or is_overdue else self.title

    def explain_refusal(self) -> str:
        fact = self.fact or f"{self.title} is in progress"
        if self.activity in (OperationStage.RESTORE_INCOMPLETE, OperationStage.DATA_HOLD):
            return fact
        if self.wait:
            return f"{fact}: try again after `{self.wait}`" + f", or end it with `{self.cancel}`" * bool(self.cancel)
        return f"{fact}: wait for that, or run `{self.cancel}`" if self.cancel else f"{fact}: wait for its end"


def list_claims(
    state: State, stack: str, activities: Collection[OperationStage] = frozenset(OperationStage)
) -> Iterator[OperationClaim]:
    """Yield a namespace's claims whose activity is in `activities`, in the same order on all nodes."""
    for derive, yields in _SOURCES.items():
        if any(each in activities for each in yields):
            yield from (claim for claim in derive(state, stack) if claim.activity in activities)


def list_namespaces_claiming_node(state: State, node_id: str) -> list[str]:
    """Return the namespaces that may have a claim on a node."""
    stacks = {
        state.volumes[key].namespace for key in state.get_indexed_keys(secondary_indexes.VOLUMES_BY_NODE, node_id)
    }
    stacks.update(
        state.restores[key].stack for key in state.find(secondary_indexes.RESTORES_BY_TRAIT, "open", "undoable")
    )
    stacks.update(state.apps[key].spec.namespace for key in data_holds.list_apps_under_data_hold(state))
    return sorted(
        stacks.union(
            state.list_terms(secondary_indexes.OPERATIONS_BY_STACK), state.list_terms(secondary_indexes.HELM_CHANGES)
        )
    )


def is_alive(state: State, row: Operation) -> bool:
    """Return whether the daemon process that started the operation is still running."""
    return not is_node_lost_or_removed(state, row.driver) and state.nodes[row.driver].boot_id == row.boot_id


def list_operations(state: State, stack: str) -> list[Operation]:
    """Return the `Operation` rows of a namespace, oldest first."""
    rows = (state.operations[key] for key in state.get_indexed_keys(secondary_indexes.OPERATIONS_BY_STACK, stack))
    return sorted(rows, key=lambda row: (row.since_s, row.id))


def list_migration_volumes(state: State, task: Task) -> frozenset[str]:
    """Return the volumes of a data migration and of the apps that it depends on.

    If the migration declares no dependencies, all volumes in the namespace are returned.
    """
    owner, spec = _find_task_app_key(state, task), state.resolve_task_spec(task)
    direct = state.jobs[owner].spec.depends_on if owner in state.jobs else spec.depends_on
    if owner != task.app and owner in state.apps:
        direct = state.apps[owner].spec.depends_on
    if not direct:
        return frozenset(list_keys(state, "volumes", spec.namespace))
    names = [each.app for each in direct]
    apps = {*names, *(each.app for each in list_transitive_dependencies(state, names))}
    return frozenset(mount.name for mount in spec.all_volume_mounts).union(
        *(list_app_volumes(state, app) for app in apps)
    )


def list_app_volumes(state: State, app: str) -> frozenset[str]:
    """Return the volumes that the app's replicas write to, including anonymous ones."""
    names = set[str]()
    for task in state.list_app_tasks(app):
        names.update(mount.name for mount in state.resolve_task_spec(task).all_volume_mounts if not mount.read_only)
    if app in state.apps:
        names.update(mount.name for mount in state.apps[app].spec.all_volume_mounts if not mount.read_only)
    return frozenset(names)


def make_restore_scope(state: State, row: Restore) -> ClaimedObjects:
    volumes = {restores.find_volume_key(state, row.stack, each.name) for each in row.volumes}
    volumes.update(each.origin for each in row.volumes if each.source == "snapshot")
    # Replacing the volumes also needs the nodes that hold the current data, because an undo returns to that data.
    nodes = frozenset(each.node_id for each in row.volumes if each.node_id) | _list_volume_nodes(state, volumes)
    nodes |= {each.node_id for each in row.paths}
    return ClaimedObjects(volumes=frozenset(volumes), nodes=nodes)


def _list_volume_nodes(state: State, volumes: Iterable[str]) -> frozenset[str]:
    return frozenset(filter(None, (state.volumes[key].node_id for key in volumes if key in state.volumes)))


def _make_volume_scope(state: State, volumes: Iterable[str], apps: Iterable[str] = ()) -> ClaimedObjects:
    keys = frozenset(volumes)
    return ClaimedObjects(volumes=keys, apps=frozenset(apps), nodes=_list_volume_nodes(state, keys))


def _list_restore_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    if (row := restores.find_newest_restore(state, stack)) is None or (row.status.is_final and not row.lacks_data):
        return
    stages = {
        RestoreStatus.FETCHING: OperationStage.RESTORE_FETCH,
        RestoreStatus.STOPPING: OperationStage.RESTORE_SWAP,
        RestoreStatus.LOADING: OperationStage.RESTORE_SWAP,
        RestoreStatus.STARTING: OperationStage.RESTORE_START,
    }
    activities = [] if row.status.is_final else [stages[row.status]]
    if row.lacks_data and OperationStage.RESTORE_SWAP not in activities:
        activities.append(OperationStage.RESTORE_INCOMPLETE)
    for activity in activities:
        is_incomplete = activity is OperationStage.RESTORE_INCOMPLETE
        yield OperationClaim(
            activity=activity,
            id=row.id,
            stack=stack,
            title=f"{'the incomplete ' * row.status.is_final}restore {row.number} of stack {stack}",
            fact=restores.explain_stop_by_restore(state, stack)
            if is_incomplete
            else f"stack {stack!r} is being restored",
            cancel=f"hivemind backup undo {stack}",
            since_s=row.created_at_s,
            scope=make_restore_scope(state, row),
        )


def _list_undo_data_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    """Claim the node that holds the data replaced by a restore, as an undo needs that unreplicated data."""
    if (row := restore_undo.find_undoable_restore(state, stack)) is None or restore_undo.explain_why_not_undoable(
        state, row
    ):
        return
    for copy in restore_undo.map_reachable_undo_copies(state, row).values():
        if copy.reason != "failed_over":
            yield OperationClaim(
                activity=OperationStage.RESTORE_UNDOABLE,
                id=row.id,
                stack=stack,
                title=f"the retention of the data that `hivemind backup undo {stack}` needs",
                cancel=f"hivemind volume kept delete {copy.id} -n {stack}",
                since_s=copy.kept_at_s,
                scope=ClaimedObjects(nodes=frozenset([copy.node_id])),
            )


def _list_database_upgrade_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    for key in state.find(secondary_indexes.ACTIVE_UPGRADES, stack):
        data, upgrade = state.databases[key].data, state.databases[key].upgrade
        if data is None or upgrade is None or upgrade.waits == "check":
            continue
        yield OperationClaim(
            activity=OperationStage.UPGRADE_CHECK if upgrade.stage == "checking" else OperationStage.UPGRADE_CONVERSION,
            id=upgrade.id,
            stack=stack,
            title=f"the upgrade{' check' * upgrade.is_trial} of database {strip_namespace(key)}",
            fact=f"database {strip_namespace(key)} is being upgraded to {upgrade.to.image}",
            cancel=f"hivemind database upgrade {format_for_command(key, stack)} --cancel",
            since_s=upgrade.started_at_s,
            scope=_make_volume_scope(state, [data.volume], [key]),
        )


def _list_dump_load_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    """Claim the volumes into which a database dump is being loaded, which can outlast the API request.

    A dump load on a lost node claims nothing, so that the volume can be recovered.
    """
    for copy in map(state.live_copies.__getitem__, state.find(secondary_indexes.LOADING_COPIES, True)):
        volume = state.volumes.get(copy.volume)
        if volume is None or copy.load is None or (volume.namespace, volume.node_id) != (stack, copy.node_id):
            continue
        if not is_node_lost_or_removed(state, copy.node_id):
            yield OperationClaim(
                activity=OperationStage.DUMP_LOAD,
                id=copy.id,
                stack=stack,
                title=f"the restore of dump {copy.load.backup} to volume {strip_namespace(volume.name)}",
                fact=f"dump {copy.load.backup} is being restored to volume {strip_namespace(volume.name)!r}",
                cancel=f"hivemind stop {format_for_command(copy.load.app, stack)}",
                scope=_make_volume_scope(state, [volume.name]),
            )


def _list_recorded_operation_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    for row in list_operations(state, stack):
        if row.is_waiting or not is_alive(state, row) or (row.node_id and is_node_lost_or_removed(state, row.node_id)):
            continue
        scope = _make_volume_scope(state, filter(None, [row.volume]))
        yield OperationClaim(
            activity=row.activity,
            id=row.id,
            stack=stack,
            title=row.title,
            cancel="hivemind cluster upgrade --cancel" if row.activity is OperationStage.CLUSTER_UPGRADE else "",
            since_s=row.since_s,
            scope=ClaimedObjects(
                volumes=scope.volumes, nodes=scope.nodes.union(filter(None, (row.node_id, row.driver)))
            ),
        )


def _list_migration_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    for task, title, cancel in _list_migrations(state, stack):
        # Unused volumes are not claimed: moving or updating them disrupts nothing, and the migration may be waiting for
        # exactly that.
        volumes = (key for key in list_migration_volumes(state, task) if _is_volume_in_use(state, key))
        yield OperationClaim(
            activity=OperationStage.MIGRATION,
            id=task.app,
            stack=stack,
            title=title,
            cancel=cancel,
            since_s=task.created_at_s,
            scope=_make_volume_scope(state, volumes, [_find_task_app_key(state, task)]),
        )


def _find_task_app_key(state: State, task: Task) -> str:
    return state.deployments[task.app].app if task.app in state.deployments else task.app


def _is_task_active(state: State, task: Task) -> bool:
    return (
        task.node_id is not None and not task.status.state.terminal and not is_node_lost_or_removed(state, task.node_id)
    )


def _is_volume_in_use(state: State, volume: str) -> bool:
    return any(_is_task_active(state, task) for task in state.list_tasks_mounting_volume(volume))


def _list_migrations(state: State, stack: str) -> Iterator[tuple[Task, str, str]]:
    """Yield one running task of each migration and hook, with its title and the command that ends it."""
    for app, task in {task.app: task for task in list_running_migrations(state, stack)}.items():
        yield task, f"the migration {strip_namespace(app)}", f"hivemind stop {format_for_command(app, stack)}"
    hooked = (key for key in state.find(secondary_indexes.ACTIVE_ROLLOUTS, stack) if state.deployments[key].hook_runs)
    for owner in (*hooked, *state.find(secondary_indexes.MIGRATION_JOBS, stack)):
        for run in (each for each in state.list_runs(owner) if not each.status.finished):
            running = [task for task in state.list_run_tasks(run) if task.wanted and _is_task_active(state, task)]
            if running and owner in state.jobs:
                noun = "Helm hook" if RELEASE_LABEL in state.jobs[owner].spec.labels else "job"
                yield (
                    running[0],
                    f"the {noun} {strip_namespace(owner)}",
                    f"hivemind job stop {strip_namespace(owner)} {run.id} -n {stack}",
                )
            elif running:
                title = f"the {run.reason} hook of {strip_namespace(state.deployments[owner].app)}"
                yield running[0], title, f"hivemind deployment rollback {owner}"


def _list_volume_move_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    for group in map(state.volume_groups.__getitem__, state.find(secondary_indexes.MOVING_GROUPS, stack)):
        if group.handover is None or not group.is_stopping:
            continue
        first = group.volumes[0]
        cancel = f"hivemind volume move {format_for_command(first, stack)} --cancel"
        yield OperationClaim(
            activity=OperationStage.MOVE,
            id=group.id,
            stack=stack,
            title=f"the move of volume {strip_namespace(first)}",
            cancel=cancel if group.handover.reason == "move" else "",
            since_s=group.handover.since_s,
            scope=ClaimedObjects(volumes=frozenset(group.volumes)),
        )


def _list_deploy_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    """Claim the stack for its running deploy and rollouts.

    A rollout that is waiting for a user claims nothing, because that may take days, during which the stack still needs
    backups.
    """
    rollouts = [state.deployments[key] for key in state.find(secondary_indexes.ACTIVE_ROLLOUTS, stack)]
    row = find_deploy_in_progress(state, stack)
    own = set() if row is None else {each.deployment_id for each in row.changes}
    is_paused = any(each.id in own and _awaits_user(each) for each in rollouts)
    if row is not None and not is_paused:
        yield OperationClaim(
            activity=OperationStage.DEPLOY,
            id=row.id,
            stack=stack,
            title=f"deploy {row.number}",
            cancel=f"hivemind stack cancel {stack}",
            since_s=row.created_at_s,
        )
    for each in rollouts:
        if _is_replacing_replicas(each) and not (is_paused and each.id in own):
            yield OperationClaim(
                activity=OperationStage.DEPLOY,
                id=each.id,
                stack=stack,
                title=f"the update of {strip_namespace(each.app)}",
                cancel=f"hivemind deployment rollback {each.id}",
                since_s=each.created_at_s,
            )


def _list_pending_deploy_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    """Yield a claim for a running deploy whose remaining work would be lost if a settings change superseded it."""
    row = find_deploy_in_progress(state, stack)
    if row is None or row.status is StackDeployStatus.FINISHING:
        return
    if row.status is not StackDeployStatus.APPLYING or row.has_deferred_changes or row.source.run_id:
        is_reverting = row.status is StackDeployStatus.ROLLING_BACK
        yield OperationClaim(
            activity=OperationStage.DEPLOY_PENDING,
            id=row.id,
            stack=stack,
            title=f"deploy {row.number}",
            fact=f"deploy {row.number} of stack {stack!r} is {'being rolled back' if is_reverting else 'in progress'}",
            wait=f"hivemind stack wait {stack}",
            cancel="" if is_reverting else f"hivemind stack cancel {stack}",
            since_s=row.created_at_s,
        )


def _awaits_user(rollout: Deployment) -> bool:
    is_held = rollout.strategy.manual and rollout.approved_step < rollout.step and not rollout.promoted
    return rollout.status is DeploymentStatus.PAUSED or (rollout.status is DeploymentStatus.IN_PROGRESS and is_held)


def _is_replacing_replicas(rollout: Deployment) -> bool:
    """Return whether a rollout is replacing replicas, so the stored spec may not be the code that wrote the data.

    The trial phases of other strategies, such as canary, do not count, because they may take days.
    """
    if rollout.status is not DeploymentStatus.IN_PROGRESS or rollout.promoted or _awaits_user(rollout):
        return False
    return rollout.step == 0 or isinstance(rollout.strategy, RollingUpdate | Simple)


def _list_helm_change_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    """Claim the apps of Helm releases that are being changed.

    The secret that stores the release names the daemon that is running the change, and the change ends if that daemon
    stops.
    """
    for secret in map(state.secrets.__getitem__, state.find(secondary_indexes.HELM_CHANGES, stack)):
        node_id, _, boot_id = secret.labels.get("node", "").partition("/")
        node, name = state.nodes.get(node_id), strip_namespace(secret.name).removeprefix(RELEASE_PREFIX)
        if node is not None and (node.status, node.boot_id) == (NodeStatus.READY, boot_id):
            yield OperationClaim(
                activity=OperationStage.HELM_CHANGE,
                id=secret.name,
                stack=stack,
                title=f"the {secret.labels['change']} of Helm release {name}",
                scope=ClaimedObjects(apps=_list_release_apps(state, stack, name), nodes=frozenset([node_id])),
            )


def _list_release_apps(state: State, stack: str, release: str) -> frozenset[str]:
    specs: Iterable[WorkloadSpec] = restores.list_workloads(state, stack)
    return frozenset(spec.name for spec in specs if spec.labels.get(RELEASE_LABEL) == release)


def _list_data_hold_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    for key in data_holds.list_apps_under_data_hold(state) if state.feature_level >= DATA_HOLDS else ():
        if state.apps[key].spec.namespace == stack:
            alert = state.alerts[data_holds.KIND.get_lifecycle_id(key)]
            nodes = frozenset(task.node_id or "" for task in data_holds.list_tasks_under_data_hold(state, key))
            yield OperationClaim(
                activity=OperationStage.DATA_HOLD,
                id=alert.id,
                stack=stack,
                title=f"the rescue of the data of {strip_namespace(key)} (see `hivemind alert info {alert.id}`)",
                fact=data_holds.explain_data_hold(key),
                since_s=alert.created_at_s,
                scope=ClaimedObjects(volumes=list_app_volumes(state, key), apps=frozenset([key]), nodes=nodes),
            )


def _list_backup_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    if (row := state.stack_backups.get(stack)) is not None and row.running is not None:
        title, since_s = f"the backup of stack {stack}", row.running.started_at_s
        yield OperationClaim(activity=OperationStage.BACKUP, id=stack, stack=stack, title=title, since_s=since_s)
    for schedule in map(state.backup_schedules.__getitem__, list_keys(state, "backup_schedules", stack)):
        if schedule.running is not None:
            yield OperationClaim(
                activity=OperationStage.BACKUP,
                id=schedule.name,
                stack=stack,
                title=f"the backup of volume {strip_namespace(schedule.spec.volume)}",
                since_s=schedule.running.started_at_s,
                scope=_make_volume_scope(state, [schedule.spec.volume]),
            )


def _list_reboot_claims(state: State, stack: str) -> Iterator[OperationClaim]:
    if stack == CLUSTER and (run := find_running_reboot(state)) is not None:
        yield OperationClaim(
            activity=OperationStage.REBOOT,
            id=run.id,
            stack=stack,
            title=f"the reboot of node {run.step.node_id}",
            fact=f"the reboot of node {run.step.node_id} is under way",
            cancel="hivemind node reboot --cancel",
            since_s=run.started_at_s,
        )


_SOURCES: Mapping[Callable[[State, str], Iterator[OperationClaim]], tuple[OperationStage, ...]] = {
    _list_restore_claims: (
        OperationStage.RESTORE_FETCH,
        OperationStage.RESTORE_SWAP,
        OperationStage.RESTORE_START,
        OperationStage.RESTORE_INCOMPLETE,
    ),
    _list_data_hold_claims: (OperationStage.DATA_HOLD,),
    _list_database_upgrade_claims: (OperationStage.UPGRADE_CHECK, OperationStage.UPGRADE_CONVERSION),
    _list_dump_load_claims: (OperationStage.DUMP_LOAD,),
    _list_recorded_operation_claims: (
        OperationStage.VOLUME_RESTORE,
        OperationStage.POINT_RESTORE,
        OperationStage.DUMP_LOAD,
        OperationStage.CLUSTER_UPGRADE,
    ),
    _list_migration_claims: (OperationStage.MIGRATION,),
    _list_volume_move_claims: (OperationStage.MOVE,),
    _list_deploy_claims: (OperationStage.DEPLOY,),
    _list_pending_deploy_claims: (OperationStage.DEPLOY_PENDING,),
    _list_helm_change_claims: (OperationStage.HELM_CHANGE,),
    _list_undo_data_claims: (OperationStage.RESTORE_UNDOABLE,),
    _list_backup_claims: (OperationStage.BACKUP,),
    _list_reboot_claims: (OperationStage.REBOOT,),
}
"""Maps each claim function to the activities that it yields. Messages name the first claim, so the most specific come
first.
"""
