"""Reschedules the tasks of lost and removed nodes.

A lost node may merely have a slow daemon, while its containers keep serving. So a running replica gets its replacement
immediately, but the old replica is kept until the replacement has taken over. If the node returns first, the
replacement is removed instead. A replica that can run nowhere else is therefore kept for as long as its replacement
finds no node.
"""

import enum
from collections import defaultdict
from collections.abc import Iterator, Sequence

from consensus.commands import AllowHostPathFailover, CreateTasks, RemoveTasks, RescheduleTasks
from consensus.log.feature_levels import AWAITED_REPLICAS
from consensus.model.app import App
from consensus.model.node import Node, NodeStatus
from consensus.model.task import Task, TaskState
from consensus.queries.apps.lost_replicas import GRACE_S, get_data_wait_s, is_on_lost_node
from consensus.queries.operations import migrations
from consensus.queries.volumes.host_path_homes import is_lost, map_pinned_paths
from consensus.queries.volumes.single_writer_rule import must_wait_for_lost_node, waits_only_for_task_to_stop
from consensus.queries.volumes.volume_groups import list_task_groups
from consensus.store.anonymous_volumes import list_anonymous_mounts
from consensus.store.state import State
from hivemind.orchestrator.batches import batched
from hivemind.orchestrator.nodes import mass_loss
from runtime.supervision.error_boundary import catch_and_report


class _RescheduleAction(enum.Enum):
    WAIT = enum.auto()
    RELEASE = enum.auto()
    """Delete the task, and create its successor."""
    ADD_SUCCESSOR = enum.auto()
    REMOVE = enum.auto()


def has_tasks_on_lost_nodes(state: State) -> bool:
    """Whether a lost node has tasks or the host paths of waiting replicas, which may have to move after some time."""
    lost = (node for node in state.nodes.values() if node.status is NodeStatus.LOST)
    return any(state.task_ids_by_node.get(node.id) for node in lost) or any(_list_replicas_awaiting_host_paths(state))


def plan(state: State, wall_s: float) -> list[RescheduleTasks | CreateTasks | RemoveTasks | AllowHostPathFailover]:
    """Return commands that replace the tasks that should no longer wait for their node. `wall_s` is Unix time.

    After a mass loss of nodes all tasks wait: the other nodes would lack the capacity, and the lost ones may come back.
    """
    if mass_loss.is_rescheduling_paused(state):
        return []
    stranded: list[Task] = []
    for node_id, task_ids in state.task_ids_by_node.items():
        node = state.nodes.get(node_id)
        if node is None or not node.tasks_count_as_alive:
            stranded += map(state.tasks.__getitem__, task_ids)
    successors: dict[tuple[str, int, int], list[Task]] = defaultdict(list)
    for app in {task.app for task in stranded}:
        for task in state.list_app_tasks(app):
            if task.wanted and not is_on_lost_node(state, task):
                successors[app, task.revision, task.slot].append(task)
    chosen: dict[_RescheduleAction, list[str]] = defaultdict(list)
    slots: dict[tuple[str, int], list[int]] = defaultdict(list)
    for task in sorted(stranded, key=lambda task: task.id):
        with catch_and_report(f"container {task.id}"):
            step = _choose_reschedule_action(state, task, successors[task.app, task.revision, task.slot], wall_s)
            chosen[step].append(task.id)
            if step is _RescheduleAction.ADD_SUCCESSOR:
                slots[task.app, task.revision].append(task.slot)
    return [
        *map(RescheduleTasks, batched(chosen[_RescheduleAction.RELEASE])),
        *map(RemoveTasks, batched(chosen[_RescheduleAction.REMOVE])),
        *(CreateTasks(app, batch, revision) for (app, revision), free in slots.items() for batch in batched(free)),
        *_plan_host_path_failovers(state, wall_s),
    ]


def _list_replicas_awaiting_host_paths(state: State) -> Iterator[tuple[Task, App, Node]]:
    """Yield each unplaced replica that may fail over, with its app and the lost node that has its host paths."""
    if not state.host_path_homes or not any(node.status is NodeStatus.LOST for node in state.nodes.values()):
        return
    for task in map(state.tasks.__getitem__, sorted(state.unplaced_task_ids)):
        app = state.apps.get(task.app)
        if app is None or task.run or not task.wanted or app.spec.keep_lost or is_lost(state, task.failover_from):
            continue
        if lost := [node_id for node_id in map_pinned_paths(state, task).values() if is_lost(state, node_id)]:
            yield task, app, state.nodes[lost[0]]


def _plan_host_path_failovers(state: State, wall_s: float) -> list[AllowHostPathFailover]:
    """Return commands that let replicas leave their host paths behind, once their node has been lost long enough.

    The delay also holds for a replica that a deploy or a restart has created meanwhile.
    """
    due: dict[str, list[str]] = defaultdict(list)
    for task, app, node in _list_replicas_awaiting_host_paths(state):
        if wall_s - node.status_since_s >= get_data_wait_s(app.spec):
            due[node.id].append(task.id)
    return [AllowHostPathFailover(node_id, batch) for node_id, ids in due.items() for batch in batched(ids)]


def _choose_reschedule_action(state: State, task: Task, successors: Sequence[Task], wall_s: float) -> _RescheduleAction:
    """Decide what to do with a task whose node is gone.

    `successors` are the desired tasks of its slot that are not on lost nodes.
    """
    if must_wait_for_lost_node(state, task):
        return _RescheduleAction.WAIT
    node, app = state.nodes.get(task.node_id or ""), state.apps.get(task.app)
    if node is None or node.status is not NodeStatus.LOST or not task.wanted or app is None:
        return _RescheduleAction.RELEASE
    if any(group.fence == "armed" and group.failover is None for group in list_task_groups(state, task)):
        # No replacement can start before the volume's lease expires. If only the daemon was killed, it is back by then.
        return _RescheduleAction.WAIT
    # The successor of a one-shot that has completed, or of a migration that has started, would do its work again.
    if task.has_completed or state.is_permanently_finished(task) or migrations.must_stay_on_node(state, app, task):
        return _RescheduleAction.WAIT
    if wall_s - node.status_since_s < _find_reschedule_delay_s(state, app, node, task):
        return _RescheduleAction.WAIT
    if not _may_coexist_with_replacement(state, app, node, task):
        return _RescheduleAction.RELEASE
    if any(state.serves(each) or each.has_completed or waits_only_for_task_to_stop(each, task) for each in successors):
        return _RescheduleAction.REMOVE
    return _RescheduleAction.WAIT if successors else _RescheduleAction.ADD_SUCCESSOR


def _find_reschedule_delay_s(state: State, app: App, node: Node, task: Task) -> float:
    """Return how long the task waits for its lost node before it gets a successor."""
    if app.spec.reschedule_after is not None:
        return app.spec.reschedule_after_s
    if app.spec.is_global:
        return GRACE_S if task.status.state is TaskState.RUNNING and app.name not in state.changing_apps else 0.0
    writes_path = any(name.startswith("/") for name in state.resolve_task_spec(task).sharing_by_writable_volume)
    has_own_data = writes_path or bool(list_anonymous_mounts(state, task))
    return GRACE_S if has_own_data and not _is_task_data_tied_to_node(state, node, task) else 0.0


def _may_coexist_with_replacement(state: State, app: App, node: Node, task: Task) -> bool:
    if state.feature_level < AWAITED_REPLICAS or app.spec.is_global or task.run:
        return False
    if task.status.state is not TaskState.RUNNING or state.is_outdated(task):
        return False
    # While the task exists, its anonymous volumes keep its successor on the same node.
    return not list_anonymous_mounts(state, task) or _is_task_data_tied_to_node(state, node, task)


def _is_task_data_tied_to_node(state: State, node: Node, task: Task) -> bool:
    """Return whether a replacement would wait for this node's data, in a named volume or a replicated one."""
    if any(group.mirrors for group in list_task_groups(state, task)):
        return True
    anonymous = {mount.volume for mount in list_anonymous_mounts(state, task)}
    names = {mount.name for mount in state.resolve_task_spec(task).all_volume_mounts} - anonymous
    return any((volume := state.volumes.get(name)) and volume.is_bound and volume.node_id == node.id for name in names)
