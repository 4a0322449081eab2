"""Assigns a node to each unplaced task, or records the reason why it has none.

The reasons, in the order in which they are checked:

1. Its app waits for other apps (`dependencies`), or its volumes are being moved.
2. Another task must first stop writing to a volume (`consensus.queries.volumes.single_writer_rule`), or release a port
   or device.
3. Its data is on a node that is down or drained (`consensus.queries.nodes.stranded_tasks`).
4. No node fits. Each filter in `scheduler.filters` rejects nodes, and explains why.
5. No node fits yet: lower-priority tasks are being preempted to free capacity (`scheduler.preempt`).
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from typing import Any

from msgspec.structs import replace

from consensus.commands import Placement, PlaceTasks, RemoveTasks
from consensus.log.feature_levels import FIELDS_SINCE
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from consensus.model.task_wait_reasons import (
    AwaitsDevice,
    AwaitsMove,
    AwaitsOperation,
    AwaitsPort,
    AwaitsRoom,
    AwaitsWriter,
    Wait,
    format_wait_reason,
)
from consensus.queries.backups.restores import is_task_blocked_by_restore
from consensus.queries.mount_sources.folder_shares import find_share_holding_task
from consensus.queries.nodes.stranded_tasks import explain_stranded_task
from consensus.queries.operations.operation_conflicts import find_migration_conflict
from consensus.queries.volumes.pool_moves import map_tasks_awaiting_volume_moves
from consensus.queries.volumes.single_writer_rule import (
    find_contested_volume,
    map_blocking_writers,
    places_successor_early,
)
from consensus.store.state import State
from hivemind.orchestrator.apps import startup_order
from hivemind.orchestrator.batches import batched
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.scheduler.cluster_snapshot import (
    PendingTask,
    SchedulerSnapshot,
    build_scheduler_snapshot,
    list_pending_tasks,
)
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.place import place_tasks
from hivemind.orchestrator.scheduler.preempt import Preemption, plan_preemptions

PlacementRequest = tuple[Task, PendingTask]
"""An unplaced task, and the scheduler's description of its requirements."""


def select_placement_inputs(state: State) -> tuple[Any, ...]:
    """Return the tables that placement depends on. While they are the same objects, its decisions are the same."""
    anonymous = state.app_volumes, state.task_volumes
    data = state.volumes, state.backup_schedules, state.volume_groups, state.volume_policies, state.storage_pools
    operations = state.restores, state.stack_deploys, state.databases, state.operations
    rules = *operations, state.settings, state.network_policies, state.tenants
    return (
        state.nodes,
        state.task_ids_by_node,
        state.unplaced_task_ids,
        state.live_copies,
        state.host_path_homes,
        *data,
        *rules,
        *anonymous,
    )


def plan(
    state: State, node_metrics: NodeLoadAndCoordinates, cache: ReservedResourcesCache | None = None
) -> list[PlaceTasks | RemoveTasks]:
    """Return commands that place the unplaced tasks, and preempt lower-priority tasks where needed.

    Tasks that still get no node are included only if their message changes.
    """
    cache = ReservedResourcesCache() if cache is None else cache
    pending, commands = list_pending_tasks(state), list[PlaceTasks | RemoveTasks]()
    pending = [(task, wish) for task, wish in pending if not is_task_blocked_by_restore(state, task)]
    for map_waits in (_map_dependency_waits, _map_volume_move_waits, _map_operation_waits):
        waits = map_waits(state, [task for task, _ in pending])
        held = [_make_waiting_placement(task, waits[task.id]) for task, _ in pending if task.id in waits]
        commands += _make_place_commands(state, [each for each in held if _changes_pending_message(state, each)])
        pending = [(task, wish) for task, wish in pending if task.id not in waits]
    if not pending:
        return commands
    snapshot = build_scheduler_snapshot(state, [wish for _, wish in pending], node_metrics, cache)
    writers = map_blocking_writers(state, [task for task, _ in pending])
    if writers:
        followers = [(task, wish) for task, wish in pending if task.id in writers]
        commands += _make_place_commands(state, _place_tasks_awaiting_volume(state, snapshot, followers, writers))
        pending = [(task, wish) for task, wish in pending if task.id not in writers]
    decisions, made = _place_or_preempt(state, snapshot, pending, cache)
    commands += _make_place_commands(state, decisions)
    # Older versions do not know the field `preempted_by`.
    names_cause = state.feature_level >= FIELDS_SINCE[RemoveTasks, "preempted_by"]
    for app, rooms in groupby(made, key=lambda room: room.task.app):
        victims = [victim for room in rooms for victim in room.victims]
        commands += (RemoveTasks(batch, preempted_by=app if names_cause else "") for batch in batched(victims))
    return commands


def _map_dependency_waits(state: State, tasks: list[Task]) -> dict[str, Wait]:
    awaited = startup_order.map_awaited_dependencies(state)
    return {task.id: awaited[task.app, task.revision] for task in tasks if (task.app, task.revision) in awaited}


def _map_volume_move_waits(state: State, tasks: list[Task]) -> dict[str, Wait]:
    moving = map_tasks_awaiting_volume_moves(state, tasks)
    return {task_id: AwaitsMove(strip_namespace(volume)) for task_id, volume in moving.items()}


def _map_operation_waits(state: State, tasks: list[Task]) -> dict[str, Wait]:
    return {task.id: AwaitsOperation(title) for task in tasks if (title := _name_awaited_operation(state, task))}


def _place_or_preempt(
    state: State, snapshot: SchedulerSnapshot, pending: list[PlacementRequest], cache: ReservedResourcesCache
) -> tuple[list[Placement], list[Preemption]]:
    """Return the changed placement decisions for `pending`, and the preemptions for tasks that fit nowhere."""
    waiting = [(task, wish) for task, wish in pending if awaits_preemption(task)]
    if waiting:
        room_on = {room.task.id: room.node_id for room in plan_preemptions(state, waiting, snapshot.settings, cache)}
        pending = [(task, replace(wish, room_on=room_on.get(task.id))) for task, wish in pending]
    decided = _enforce_single_volume_writers(state, pending, place_tasks(snapshot, [wish for _, wish in pending]))
    failed = [request for request, decision in decided if decision.node_id is None and decision.waits_for is None]
    # Preempt only if this plan places nothing, because `plan_preemptions` does not see the capacity that new placements
    # use.
    settled = all(decision.node_id is None for _, decision in decided)
    made = plan_preemptions(state, failed, snapshot.settings, cache) if settled else []
    awaited_rooms = {room.task.id: _make_waiting_placement(room.task, AwaitsRoom(room.node_id)) for room in made}
    news = []
    for (task, wish), decision in decided:
        if decision.node_id is None:
            decision = awaited_rooms.get(task.id) or _with_unavailable_data_reason(state, task, wish, decision)
            if (wish.demand.bound_ports or wish.demand.host_ports) and decision.waits_for is None:
                decision = _decide_port_wait(state, snapshot, task, wish) or decision
            if wish.demand.devices and decision.waits_for is None:
                decision = _decide_device_wait(state, snapshot, task, wish) or decision
            if not _changes_pending_message(state, decision) or (not settled and awaits_preemption(task)):
                continue
        news.append(decision)
    return news, made


def _with_unavailable_data_reason(state: State, task: Task, wish: PendingTask, decision: Placement) -> Placement:
    """Return `decision`, with an explanation if the task is unplaced because its data is on an unavailable node.

    The message describes that node.
    """
    if (
        decision.node_id is not None
        or decision.waits_for is not None
        or not (wish.demand.volumes or wish.demand.path_homes)
    ):
        return decision
    return replace(decision, message=explain_stranded_task(state, task) or decision.message)


def _name_awaited_operation(state: State, task: Task) -> str:
    if (claim := find_migration_conflict(state, task)) is not None:
        return claim.describe()
    return "" if (share := find_share_holding_task(state, task)) is None else share.title


def _make_waiting_placement(task: Task, wait: Wait) -> Placement:
    return Placement(task.id, message=format_wait_reason(wait, task.app), waits_for=wait)


def _changes_pending_message(state: State, decision: Placement) -> bool:
    """Return whether a decision changes the message of a task that stays unplaced."""
    return decision.message != state.tasks[decision.task_id].placement_message


def _make_place_commands(state: State, decisions: list[Placement]) -> list[PlaceTasks]:
    if state.feature_level < FIELDS_SINCE[Placement, "waits_for"]:
        decisions = [replace(decision, waits_for=None) if decision.waits_for else decision for decision in decisions]
    return [PlaceTasks(batch) for batch in batched(decisions)]


def _enforce_single_volume_writers(
    state: State, pending: Iterable[PlacementRequest], decisions: Iterable[Placement]
) -> list[tuple[PlacementRequest, Placement]]:
    """Place only the first of several new tasks that each need to be the only writer of the same volume.

    The others wait.
    """
    allowed: list[tuple[PlacementRequest, Placement]] = []
    writers: dict[tuple[str, str], list[Task]] = {}
    for (task, wish), decision in zip(pending, decisions, strict=True):
        if decision.node_id is not None and (written := state.resolve_task_spec(task).sharing_by_writable_volume):
            placed = (other for name in written for other in writers.get((task.app, name), ()))
            other = next((other for other in placed if find_contested_volume(state, task, other)), None)
            if other is None:
                for name in written:
                    writers.setdefault((task.app, name), []).append(task)
            else:
                decision = _make_waiting_placement(
                    task, AwaitsWriter(other.id, find_contested_volume(state, task, other))
                )
        allowed.append(((task, wish), decision))
    return allowed


def _place_tasks_awaiting_volume(
    state: State, snapshot: SchedulerSnapshot, pending: Sequence[PlacementRequest], writers: Mapping[str, Task]
) -> list[Placement]:
    """Decide on tasks that must not start until another task has stopped writing to a volume.

    `writers` maps each waiting task's id to that other task. A task that will run on the same node as that writer is
    assigned there now, so that it can prepare its container. Other tasks wait without a node. If a task would fit
    nowhere even after the writer has stopped, its message says that. This keeps the writer from being stopped
    needlessly.
    """
    reserved = dict(snapshot.reserved)
    for writer in {writer.id: writer for writer in writers.values()}.values():
        if writer.node_id in reserved:
            reserved[writer.node_id] = reserved[writer.node_id].without_task(
                state.resolve_task_spec(writer).total_replica_resources
            )
    held = _predict_held_devices(state, snapshot, writers.values())
    decisions = place_tasks(replace(snapshot, reserved=reserved, held_devices=held), [wish for _, wish in pending])
    news = []
    for (task, wish), decision in zip(pending, decisions, strict=True):
        writer, decision = writers[task.id], _with_unavailable_data_reason(state, task, wish, decision)
        # A task that needs devices cannot prepare its container until it is known which devices are free.
        follows = decision.node_id == writer.node_id and places_successor_early(state) and not wish.demand.devices
        if decision.node_id is not None and not follows:
            decision = _make_waiting_placement(
                task, AwaitsWriter(writer.id, find_contested_volume(state, task, writer))
            )
        if decision.node_id is not None or _changes_pending_message(state, decision):
            news.append(decision)
    return news


def _decide_port_wait(state: State, snapshot: SchedulerSnapshot, task: Task, wish: PendingTask) -> Placement | None:
    """Return a wait decision if the task would fit once its predecessor releases a port, or else None."""
    for other in state.list_app_tasks(task.app):
        node_id, spec = other.node_id, state.resolve_task_spec(other)
        taken = spec.bound_ports & (wish.demand.bound_ports | wish.demand.host_ports)
        if other.slot != task.slot or other.id == task.id or not taken:
            continue
        if node_id is None or node_id not in snapshot.reserved:
            continue
        without = replace(
            snapshot,
            reserved={
                **snapshot.reserved,
                node_id: snapshot.reserved[node_id].without_task(spec.total_replica_resources),
            },
            bound_ports={**snapshot.bound_ports, node_id: snapshot.bound_ports.get(node_id, taken) - spec.bound_ports},
        )
        if place_tasks(without, [replace(wish, node_id=node_id)])[0].node_id is not None:
            return _make_waiting_placement(task, AwaitsPort(other.id, str(min(taken))))
    return None


def _decide_device_wait(state: State, snapshot: SchedulerSnapshot, task: Task, wish: PendingTask) -> Placement | None:
    """Return a wait decision if the task would fit once its predecessor releases its devices, or else None."""
    for other in state.list_app_tasks(task.app):
        node_id, spec = other.node_id or "", state.resolve_task_spec(other)
        if other.slot != task.slot or task.run or node_id not in snapshot.reserved or not spec.device_requests:
            continue
        without = replace(
            snapshot,
            reserved={
                **snapshot.reserved,
                node_id: snapshot.reserved[node_id].without_task(spec.total_replica_resources),
            },
            bound_ports={node_id: snapshot.bound_ports.get(node_id, frozenset()) - spec.bound_ports},
            held_devices=_predict_held_devices(state, snapshot, [other]),
        )
        if place_tasks(replace(without, nodes=(state.nodes[node_id],)), [wish])[0].node_id is not None:
            return _make_waiting_placement(task, AwaitsDevice(other.id))
    return None


def _predict_held_devices(
    state: State, snapshot: SchedulerSnapshot, tasks: Iterable[Task]
) -> dict[str, frozenset[str]]:
    """Return `SchedulerSnapshot.held_devices` as it will be after `tasks` have ended."""
    held = dict(snapshot.held_devices)
    for task in tasks:
        if task.node_id in held and (holding := state.nodes[task.node_id].holdings.get(task.id)):
            held[task.node_id] = held[task.node_id].difference(holding.units)
    return held


def awaits_preemption(task: Task) -> bool:
    """Return whether lower-priority tasks are being preempted to free capacity for this task."""
    return isinstance(task.wait, AwaitsRoom)
