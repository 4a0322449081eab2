"""Prevents a node drain or cordon from stranding replicas that a restore, deploy or similar operation stops.

An operation does not stop replicas while the node with their data accepts no containers. If the node is drained after
the operation began, the operation may still start its replicas there. The drain then handles these replicas like any
others.
"""

from collections.abc import Iterable, Iterator

from consensus.log.feature_levels import STARTABLE_SUCCESSORS
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.restore import RestoreStatus
from consensus.model.task import Task
from consensus.queries.backups.restores import list_restores_in_progress
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress, find_rollback_checkpoint, find_row_by_name
from consensus.queries.namespace_authorization import WORKLOADS, make_namespace_lookup
from consensus.queries.volumes.copy_records import list_tasks_using_volume
from consensus.queries.volumes.volume_groups import list_group_tasks, list_task_groups
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from consensus.store.tables import list_keys


def explain_unschedulable_node(state: State, node_id: str) -> str:
    """Return why the node accepts no containers and how to fix that, or "" if it accepts them."""
    node = state.nodes.get(node_id)
    if node is None or node.schedulable:
        return ""
    if node.maintenance:
        cause = "is drained" if node.draining else "is in maintenance"
        return f"node {node_id} {cause} until you run `hivemind node activate {node_id}`"
    cause = f"is {node.status}" if node.obstacle is None else f"cannot start containers ({node.obstacle.message})"
    return f"node {node_id} {cause}"


def explain_start_blocker(state: State, app: str, node_id: str) -> str:
    """Return why the node accepts no new replica of the app, or "" if it does."""
    if not (reason := explain_unschedulable_node(state, node_id)):
        return ""
    node = state.nodes[node_id]
    # An operation that began before the drain finishes first.
    return (
        "" if node.status is NodeStatus.READY and node.obstacle is None and node.interrupted.get(app) == "" else reason
    )


def explain_restart_blocker(state: State, volume: str, node_id: str) -> str:
    """Return an error if the volume's serving replicas could not restart on the node after stopping, otherwise ""."""
    if state.feature_level < STARTABLE_SUCCESSORS or not (reason := explain_unschedulable_node(state, node_id)):
        return ""
    tasks = (task for task in list_tasks_using_volume(state, volume) if explain_start_blocker(state, task.app, node_id))
    serving = sorted({strip_namespace(task.app) for task in tasks if state.serves(task)})
    return f"{', '.join(serving)} would stop and could not start again: {reason}" if serving else ""


def map_apps_interrupted_by_maintenance(state: State, node_id: str) -> dict[str, str]:
    """Return the apps that operations are changing when a node enters maintenance, for `Node.interrupted`."""
    if state.feature_level < STARTABLE_SUCCESSORS:
        return {}
    is_last = not any(node.schedulable for node in state.nodes.values() if node.id != node_id)
    found = dict.fromkeys(_list_operation_stopped_apps(state), "")
    for name in sorted(state.changing_apps):
        if not (rollout := state.apps[name].rollout):
            continue
        # A replicated volume moves off the node, and its app's rollout waits for that.
        tasks = [task for task in state.list_app_tasks(name) if not list_task_groups(state, task)]
        if any(is_last or node_id in _list_volume_nodes(state, task) for task in tasks):
            found[name] = rollout
    return found


def _list_operation_stopped_apps(state: State) -> Iterator[str]:
    """Yield the apps that a restore or deploy has stopped, or whose data is being replaced or moved into the pool."""
    for stack in sorted(state.list_terms(secondary_indexes.OPEN_DEPLOYS)):
        yield from (
            find_or_make_row_key(make_namespace_lookup(state, *WORKLOADS), stack, name)
            for name in _list_deleted_apps_and_successors(state, stack)
        )
    for row in sorted(list_restores_in_progress(state), key=lambda row: row.id):
        if row.status is not RestoreStatus.FETCHING:
            coming: Iterable[str] = () if row.contents is None else row.contents.objects.apps
            names = {*map(strip_namespace, list_keys(state, "apps", row.stack)), *coming}.difference(row.spared)
            yield from (
                find_or_make_row_key(make_namespace_lookup(state, *WORKLOADS), row.stack, name)
                for name in sorted(names)
            )
    for app, database in sorted(state.databases.items()):
        if database.upgrade is not None and database.upgrade.is_active and not database.upgrade.is_trial:
            yield app
    for _, group in sorted(state.volume_groups.items()):
        if group.handover is not None and group.handover.reason == "pool":
            yield from sorted(task.app for task in list_group_tasks(state, group))
    for _, operation in sorted(state.operations.items()):
        if operation.volume:
            yield from (task.app for task in list_tasks_using_volume(state, operation.volume))


def _list_deleted_apps_and_successors(state: State, stack: str) -> list[str]:
    """Return the apps that a running deploy has deleted, which a rollback would recreate, and their successors."""
    row = find_deploy_in_progress(state, stack)
    checkpoint = None if row is None else find_rollback_checkpoint(state, row)
    before = {} if checkpoint is None else checkpoint.before.apps
    deleted = [name for name, spec in before.items() if spec and find_row_by_name(state, "apps", stack, name) is None]
    created = [name for name, spec in before.items() if deleted and spec is None]
    undoing = () if row is None else row.rollback_changes or ()
    return sorted(
        {*deleted, *created, *(each.name for each in undoing if (each.kind, each.change) == ("app", "create"))}
    )


def _list_volume_nodes(state: State, task: Task) -> set[str]:
    volumes = (state.volumes.get(mount.name) for mount in state.resolve_task_spec(task).all_volume_mounts)
    return {volume.node_id for volume in volumes if volume is not None and volume.is_bound and volume.node_id}


def find_node_to_resume_on(state: State, task: Task) -> str:
    """Return the node in maintenance that accepts the replica because it can start nowhere else, or ""."""
    node_ids = state.get_indexed_keys(secondary_indexes.NODES_BY_INTERRUPTED_APP, task.app)
    if not node_ids or task.run or task.bound_to or (app := state.apps.get(task.app)) is None:
        return ""
    homes = _list_volume_nodes(state, task)
    if not homes and any(node.schedulable for node in state.nodes.values()):
        return ""
    has_predecessor = any(
        other.slot == task.slot and other.wanted and other.node_id for other in state.list_app_tasks(task.app)
    )
    for node in map(state.nodes.__getitem__, sorted(node_ids)):
        continues = bool(app.rollout) and node.interrupted[app.name] == app.rollout
        is_able = node.status is NodeStatus.READY and node.obstacle is None
        if is_able and homes <= {node.id} and (continues or not has_predecessor):
            return node.id
    return ""
