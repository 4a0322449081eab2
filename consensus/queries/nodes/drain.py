"""Reports the progress of a node drain, and why tasks and replicated volumes are still on the node."""

from collections.abc import Collection

from msgspec import Struct

from consensus.model.alert import AlertKind
from consensus.model.app import App
from consensus.model.floating_address import FloatingAddress
from consensus.model.node import Node
from consensus.model.operation import OperationStage, OperationStep
from consensus.model.task import Task, TaskState
from consensus.queries.apps.lost_replicas import omit_superseded_replicas
from consensus.queries.network.floating_addresses import list_transferable_addresses
from consensus.queries.nodes.stranded_tasks import explain_stranded_task
from consensus.queries.nodes.volume_drain_blockers import (
    describe_move_off_draining_node,
    explain_wait_for_initializing_task,
    find_group_moving_task,
    list_drain_blockers,
    moves_on_drain,
)
from consensus.queries.operations import migrations
from consensus.queries.operations.operation_claims import list_claims
from consensus.queries.operations.operation_conflicts import (
    describe_wait,
    find_move_conflict,
    is_migration_task,
    list_node_conflicts,
)
from consensus.queries.volumes.single_writer_rule import list_single_writer_volumes
from consensus.queries.volumes.volume_groups import list_task_groups
from consensus.store.state import State


class RemainingDrainItem(Struct, frozen=True):
    """A task or other resource that is still on a draining node, with the reason.

    `blocked` means that it will not leave without a user's action. `pinned` means that the cause is its data on this
    node, so adding another node would not help.

    `volume` is the replicated volume whose move the task is waiting for. Three kinds of items have no task or app: a
    volume that no task on the node mounts, a floating `address` that a provider still routes to the node, and an
    operation of `stack` that needs the node.
    """

    task_id: str
    app: str
    message: str
    blocked: bool = False
    pinned: bool = False
    volume: str = ""
    address: str = ""
    stack: str = ""


class DrainProgress(Struct, frozen=True):
    """The items that remain on a draining node, out of the `total` that it had when the drain began."""

    total: int
    remaining: list[RemainingDrainItem]


def measure_drain_progress(state: State, node: Node) -> DrainProgress | None:
    """Return the progress of the node's drain; None if the node is not being drained."""
    if not node.draining:
        return None
    tasks = sorted(state.list_tasks_to_drain(node.id), key=lambda task: (task.app, task.slot, task.id))
    remaining = [_explain_remaining_task(state, task) for task in tasks]
    mounted = {name for task in tasks for group in list_task_groups(state, task) for name in group.keys}
    remaining += [
        RemainingDrainItem("", "", hold.message, hold.blocked, hold.pinned, hold.volume)
        for hold in list_drain_blockers(state, node.id)
        if hold.volume not in mounted
    ]
    groups = (group for _, group in sorted(state.volume_groups.items()) if group.writer == node.id and group.handover)
    named = [find_move_conflict(state, group) for group in groups if moves_on_drain(state, group)]
    for claim in list_node_conflicts(state, OperationStep.DRAIN, node.id):
        is_here = any(task.app == claim.id for task in tasks)
        if not is_here and claim not in named:
            volume = min(claim.scope.volumes, default="")
            remaining.append(RemainingDrainItem("", "", describe_wait(claim), volume=volume, stack=claim.stack))
    remaining += [_explain_remaining_address(state, row) for row in list_transferable_addresses(state, node.id)]
    return DrainProgress(max(node.drained_tasks, len(remaining)), remaining)


def count_serving_replicas(state: State, app: App) -> int:
    """Return the number of the app's replica slots that are serving."""
    serving = (task for task in state.list_app_tasks(app.name) if task.wanted and state.serves(task))
    return len({task.slot for task in serving if not state.is_on_standby(task)})


def omit_waiting_successors(state: State, tasks: Collection[Task]) -> list[Task]:
    """Return `tasks` without the unscheduled successors of replicas that still serve on a draining node.

    Such successors block the drain, but are not a failure of their app. Replicas on lost nodes are also omitted if
    their successor is listed.
    """
    tasks = omit_superseded_replicas(state, tasks)
    draining = {node.id for node in state.nodes.values() if node.draining and node.tasks_count_as_alive}
    served = {(task.app, task.slot, task.revision) for task in tasks if task.node_id in draining and task.serving}
    return [task for task in tasks if task.node_id is not None or (task.app, task.slot, task.revision) not in served]


def map_unmovable_replicas(state: State, app: App, tasks: Collection[Task]) -> dict[str, str]:
    """Find the up-to-date replicas that a drain cannot move because no node accepts their successor.

    Return a map from each such replica's task id to its successor's.
    """
    current = [task for task in tasks if (task.revision, task.generation) == (app.revision, app.generation)]
    waiting = {task.slot: task.id for task in current if task.wanted and task.is_unschedulable}
    serving = (task for task in current if task.slot in waiting and task.wanted and state.serves(task))
    return {task.id: waiting[task.slot] for task in serving if state.nodes[str(task.node_id)].draining}


def is_held(state: State, app: App, task: Task, available: int) -> bool:
    """Return whether a drain must leave the task on its node to keep enough of the app's replicas available.

    This applies to tasks that must stop before their successor starts, because they must not run twice or they write to
    a single-writer volume. `available` is the number of the app's replicas that are serving now. A restart or rollout
    of the app still replaces such a task.
    """
    node = state.nodes.get(task.node_id or "")
    if node is None or not node.draining or app.rollout or task.generation < app.generation:
        return False
    if app.spec.min_available is None:
        return False
    # A task with a volume that is bound to the node has no successor elsewhere, and stays for that reason.
    once = app.spec.keep_lost or any(
        not volume.is_bound for volume in list_single_writer_volumes(state, app, state.resolve_task_spec(task))
    )
    return once and state.serves(task) and available <= app.spec.min_available_count


def waits_for_volume_handover(state: State, app: App, task: Task) -> bool:
    """Return whether a drain must delay the task's successor until the task's volumes are moved to another node.

    That move stops the task.

    A restart or rollout of the app still replaces such a task.
    """
    return not app.rollout and task.generation == app.generation and find_group_moving_task(state, task) is not None


def awaits_migration(state: State, app: App, task: Task) -> bool:
    """Return whether a drain lets the task run to completion because it is a data migration."""
    node = state.nodes.get(task.node_id or "")
    return node is not None and node.draining and migrations.is_unfinished_migration(state, app, task)


def may_finish_during_drain(state: State, task: Task) -> bool:
    """Return whether a drain lets the task finish because it is a hook or one-off job that may migrate data."""
    node = state.nodes.get(task.node_id or "")
    if node is None or not node.draining or node.evacuated or task.status.state < TaskState.PREPARING:
        return False
    return bool(task.run) and is_migration_task(state, task)


def _keeps_running_without_successor(state: State, app: App, task: Task) -> bool:
    """Return whether a drain leaves the task running if its successor finds no node."""
    if app.spec.is_global or app.spec.keep_lost or app.rollout or task.revision != app.revision:
        return False
    return task.status.state is TaskState.RUNNING and count_serving_replicas(state, app) <= app.spec.min_available_count


def _explain_remaining_address(state: State, row: FloatingAddress) -> RemainingDrainItem:
    alert = state.alerts.get(AlertKind.ADDRESS_STUCK.get_lifecycle_id(row.address))
    message = f"floating address {row.address} is moving" if alert is None else alert.message
    return RemainingDrainItem("", "", message, blocked=alert is not None, address=row.address)


def _explain_remaining_task(state: State, task: Task) -> RemainingDrainItem:
    if not task.wanted:
        return RemainingDrainItem(task.id, task.app, "stops")
    if (group := find_group_moving_task(state, task)) is not None:
        hold = describe_move_off_draining_node(state, group)
        return RemainingDrainItem(task.id, task.app, hold.message, hold.blocked, hold.pinned, hold.volume)
    app = state.apps.get(task.app)
    if (app is not None and awaits_migration(state, app, task)) or may_finish_during_drain(state, task):
        stack = state.resolve_task_spec(task).namespace
        claims = list_claims(state, stack, [OperationStage.MIGRATION])
        advice = next((f" (`{each.cancel}` ends it)" for each in claims if each.id == task.app), "")
        return RemainingDrainItem(
            task.id, task.app, f"it is a migration, which runs to completion{advice}", stack=stack
        )
    if app is not None and state.is_rollout_ahead_of_drain(state.nodes[str(task.node_id)], app, task):
        return RemainingDrainItem(task.id, task.app, f"its deployment {app.rollout} finishes first")
    if state.is_task_initializing_data(task):
        return RemainingDrainItem(
            task.id, task.app, explain_wait_for_initializing_task(state, task), blocked=task.failing
        )
    if (
        app is not None
        and _keeps_running_without_successor(state, app, task)
        and (reason := explain_stranded_task(state, task))
    ):
        return RemainingDrainItem(task.id, task.app, reason, blocked=True, pinned=True)
    successors = [
        other
        for other in state.list_app_tasks(task.app)
        if other.wanted and other.slot == task.slot and other.id != task.id and not state.is_outdated(other)
    ]
    for successor in successors:
        if successor.node_id is None and successor.placement_message:
            return RemainingDrainItem(
                task.id, task.app, f"its replacement fits on no node: {successor.placement_message}", blocked=True
            )
        return RemainingDrainItem(task.id, task.app, f"its replacement {successor.id} is not healthy yet")
    if app is not None and is_held(state, app, task, count_serving_replicas(state, app)):
        reason = (
            f"it must not run twice and so would stop first, but min_available ({app.spec.min_available}) does not"
            " allow that; more replicas, a lower min_available, or a restart of the app move it"
        )
        return RemainingDrainItem(task.id, task.app, reason, blocked=True)
    # Replicas move one at a time.
    is_behind_blocked = app is not None and bool(map_unmovable_replicas(state, app, state.list_app_tasks(app.name)))
    return RemainingDrainItem(task.id, task.app, "waits for its turn", blocked=is_behind_blocked)
