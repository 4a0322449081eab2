"""Preemption: stops lower-priority tasks to free capacity for a higher-priority task.

For each task, the scheduler chooses the node where the fewest and lowest-priority tasks have to stop. The preempted
tasks are replaced by new, pending replicas (`hivemind.orchestrator.apps.replicas`). While they are stopping, the
capacity that they free is reserved for the preempting task, so that no other task takes it. Replicas that are
initializing their data are never preempted.
"""

from collections.abc import Iterable

from msgspec import Struct

from consensus.model.affinity import parse_affinity
from consensus.model.node import Node
from consensus.model.priority import DEFAULT
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.task import Task
from consensus.queries.volumes.data_holds import is_held
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.orchestrator.scheduler.capacity import (
    CandidateNode,
    ReservedResources,
    ReservedResourcesCache,
    to_millicores,
)
from hivemind.orchestrator.scheduler.cluster_snapshot import PendingTask
from hivemind.orchestrator.scheduler.filters import make_static_filters
from hivemind.orchestrator.scheduler.task_requirements import TaskRequirements

MAX_PREEMPTORS_PER_PLAN = 32
"""The maximum number of pending tasks for which one scheduling pass attempts preemption.

It is limited because the search examines every task on every node that passes the filters.
"""


class Preemption(Struct, frozen=True):
    """A planned preemption: `task` will fit on `node_id` once `victims` have stopped.

    Tasks that are already stopping on that node must finish stopping too.
    """

    task: Task
    node_id: str
    victims: list[str]


class _PreemptibleTask(Struct, frozen=True, eq=False):
    """A task that is meant to keep running on a node, with its priority, tenant and resource requests."""

    priority: int
    tenant: str | None
    task: Task
    cpu_millis: int
    memory_bytes: int


class _NodeCapacity(Struct):
    """A node's free capacity and preemptible tasks while preemptions are planned.

    Attributes:
        cpu_millis: the CPU that is free once all stopping tasks have stopped; `memory_bytes` likewise.
        running: the tasks that could be preempted, lowest priority first.
    """

    node: Node
    cpu_millis: int
    memory_bytes: int
    running: list[_PreemptibleTask]


def _find_lowest_priority(state: State) -> int:
    """Return the lowest priority of any app; 0 without apps."""
    by_class = secondary_indexes.BY_PRIORITY_CLASS["apps"]
    classes = [state.get_indexed_keys(by_class, name) for name in state.list_terms(by_class)]
    priorities = [state.priority(state.apps[next(iter(apps))].spec) for apps in classes]
    if sum(map(len, classes)) < len(state.apps):
        priorities.append(state.map_priority_classes()[DEFAULT].value)
    return min(priorities, default=0)


def list_initializing_exempt_tasks(state: State) -> list[str]:
    """Return the ids of tasks that are exempt from preemption only until they finish initializing.

    Return an empty list unless some pending task has a high enough priority to preempt another task.
    """
    waiting = {(task.app, task.revision) for task in map(state.tasks.__getitem__, state.unplaced_task_ids)}
    if not waiting or max(state.priority(state.specs[key]) for key in waiting) <= _find_lowest_priority(state):
        return []
    return [task.id for task in state.tasks.values() if state.is_task_initializing_data(task)]


def plan_preemptions(
    state: State, failed: Iterable[tuple[Task, PendingTask]], settings: SchedulerSettings, cache: ReservedResourcesCache
) -> list[Preemption]:
    """Plan preemptions for the tasks in `failed`, which could not be placed and are in order of priority.

    Tasks that no preemption would help are left out. Some tasks never preempt others: tasks that mount a local volume
    (the volume decides where they run), tasks with host networking (preemption frees no port), tasks that need devices
    (they wait for free ones), and tasks of stack clones (they only use free capacity).
    """
    asking = [(task, pending) for task, pending in failed if not (pending.demand.volumes or pending.demand.bound_ports)]
    asking = [(task, pending) for task, pending in asking if not pending.demand.devices]
    asking = [
        (task, pending) for task, pending in asking if state.resolve_task_spec(task).namespace not in state.clones
    ]
    least = _find_lowest_priority(state)
    asking = [(task, pending) for task, pending in asking if state.priority(state.resolve_task_spec(task)) > least][
        :MAX_PREEMPTORS_PER_PLAN
    ]
    if not asking:
        return []
    nodes = [
        _build_node_capacity(state, node, settings, cache)
        for _, node in sorted(state.nodes.items())
        if node.schedulable
    ]
    made: list[Preemption] = []
    for task, pending in asking:
        allowed = [room for room in nodes if pending.node_id in (None, room.node.id)]
        spec = state.resolve_task_spec(task)
        tenant = state.tenant_by_namespace.get(spec.namespace)
        choice = _plan_preemption(allowed, pending.demand, state.priority(spec), tenant)
        if choice is not None:
            made.append(Preemption(task, *choice))
    return made


def _build_node_capacity(
    state: State, node: Node, settings: SchedulerSettings, cache: ReservedResourcesCache
) -> _NodeCapacity:
    now = CandidateNode(node, cache.get_node_reservations(state, node.id), settings)
    free_cpu, free_memory = now.cpu_millis_max - now.cpu_millis, now.memory_bytes_max - now.memory_bytes
    running = []
    for task in state.list_node_tasks(node.id):
        spec = state.resolve_task_spec(task)
        resources = spec.total_replica_resources
        cpu, memory = to_millicores(resources.cpu), resources.memory_bytes
        if state.is_task_initializing_data(task) or is_held(state, task.app):
            continue
        if task.wanted:
            tenant = state.tenant_by_namespace.get(spec.namespace)
            running.append(_PreemptibleTask(state.priority(spec), tenant, task, cpu, memory))
        else:
            free_cpu, free_memory = free_cpu + cpu, free_memory + memory
    # Among tasks of equal priority, the newest stops first, because it has done the least work.
    running.sort(key=lambda each: (each.priority, -each.task.created_at_s, each.task.id))
    return _NodeCapacity(node, free_cpu, free_memory, running)


def _plan_preemption(
    nodes: list[_NodeCapacity], demand: TaskRequirements, priority: int, tenant: str | None
) -> tuple[str, list[str]] | None:
    """Choose a node and the tasks of `tenant` to preempt there, and reserve the capacity in `nodes`.

    Return the node id and the task ids, or None if preemption helps on no node.
    """
    cpu, memory = to_millicores(demand.cpu), demand.memory_bytes
    try:
        filters = make_static_filters(demand, parse_affinity(demand.node_affinity))
    except ValueError:
        return None
    best: tuple[tuple[int, int, int, str], _NodeCapacity, list[_PreemptibleTask]] | None = None
    for room in nodes:
        if not all(
            rule.accepts_node(CandidateNode(room.node, ReservedResources(), SchedulerSettings())) for rule in filters
        ):
            continue
        victims = _choose_tasks_to_preempt(room, cpu, memory, priority, tenant)
        if victims is not None:
            worst = max((victim.priority for victim in victims), default=-(10**9))
            rank = (len(victims) > 0, worst, len(victims), room.node.id)
            if best is None or rank < best[0]:
                best = rank, room, victims
    if best is None:
        return None
    _, room, victims = best
    for victim in victims:
        room.running.remove(victim)
    room.cpu_millis += sum(victim.cpu_millis for victim in victims) - cpu
    room.memory_bytes += sum(victim.memory_bytes for victim in victims) - memory
    return room.node.id, [victim.task.id for victim in victims]


def _choose_tasks_to_preempt(
    room: _NodeCapacity, cpu: int, memory: int, priority: int, tenant: str | None
) -> list[_PreemptibleTask] | None:
    """Return the lowest-priority tasks of `tenant` that must stop so that `cpu` and `memory` are free.

    Return None if stopping the tasks below `priority` is not enough.
    """
    lack_cpu, lack_memory = (cpu - room.cpu_millis if cpu else 0), (memory - room.memory_bytes if memory else 0)
    victims: list[_PreemptibleTask] = []
    for other in room.running:
        if lack_cpu <= 0 and lack_memory <= 0:
            break
        if other.priority >= priority:
            return None
        if other.tenant != tenant:
            continue
        if (lack_cpu > 0 and other.cpu_millis) or (lack_memory > 0 and other.memory_bytes):
            victims.append(other)
            lack_cpu, lack_memory = lack_cpu - other.cpu_millis, lack_memory - other.memory_bytes
    if lack_cpu > 0 or lack_memory > 0:
        return None
    # A larger victim chosen later may have made an earlier victim unnecessary.
    for other in reversed(victims[:]):
        if lack_cpu + other.cpu_millis <= 0 and lack_memory + other.memory_bytes <= 0:
            victims.remove(other)
            lack_cpu, lack_memory = lack_cpu + other.cpu_millis, lack_memory + other.memory_bytes
    return victims
