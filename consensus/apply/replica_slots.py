"""Chooses replica slots when an app scales up or down.

A slot is a replica's number within its app, starting at 1. It holds one desired task, or two while one replaces the
other.
"""

import heapq
from collections import Counter
from collections.abc import Iterable

from consensus.model.task import Task, TaskState
from consensus.store.anonymous_volumes import list_slots_with_data
from consensus.store.state import State


def desired_tasks_by_slot(tasks: Iterable[Task]) -> dict[int, list[Task]]:
    """Group an app's desired tasks (those not being removed) by slot."""
    slots: dict[int, list[Task]] = {}
    for task in tasks:
        if task.wanted:
            slots.setdefault(task.slot, []).append(task)
    return slots


def choose_free_slots(taken: Iterable[int], count: int, preferred: Iterable[int] = ()) -> list[int]:
    """Return `count` slot numbers that are not `taken`: first the `preferred` ones, then the lowest from 1."""
    used = set(taken)
    slots = [slot for slot in preferred if slot not in used][:count]
    used.update(slots)
    slot = 0
    while len(slots) < count:
        slot += 1
        if slot not in used:
            slots.append(slot)
    return slots


def rank_task_usefulness(state: State, task: Task) -> tuple[bool, ...]:
    """Return a sort key that puts the most useful tasks last: serving, running, placed and up-to-date ones."""
    return (
        state.serves(task),
        task.status.state is TaskState.RUNNING,
        task.node_id is not None,
        not state.is_outdated(task),
    )


def choose_tasks_to_remove(state: State, slots: dict[int, list[Task]], replicas: int) -> list[Task]:
    """Return the tasks to remove to scale down to `replicas` slots.

    The least useful slots go first. Ties go to the node with the most replicas, and then to the highest slot number. If
    replicas have their own data, their health is ignored: a brief failure must not decide whose data stays in use.
    """

    spec = next((state.specs.get((tasks[0].app, tasks[0].revision)) for tasks in slots.values()), None)
    if spec is not None and spec.has_per_replica_volumes:
        # The first replicas keep their data in use, as in a StatefulSet of Kubernetes.
        return [task for slot in sorted(slots)[replicas:] for task in slots[slot]]
    with_data = [] if spec is None else [slot for slot in list_slots_with_data(state, spec.name) if slot in slots]
    if with_data:
        by_age = [*with_data, *sorted(slots.keys() - set(with_data))]
        return [task for slot in by_age[replicas:] for task in slots[slot]]

    def worth(task: Task) -> tuple[bool, ...]:
        return rank_task_usefulness(state, task)

    best = {slot: max(tasks, key=worth) for slot, tasks in slots.items()}
    per_node = Counter(task.node_id for task in best.values())
    alike: dict[tuple[bool, ...], dict[str | None, list[int]]] = {}
    for slot in sorted(best):
        alike.setdefault(worth(best[slot]), {}).setdefault(best[slot].node_id, []).append(slot)
    victims: list[Task] = []
    left = len(slots) - replicas
    for _, on_nodes in sorted(alike.items()):
        # The heap has one item for each node, its highest slot, so that it stays small.
        queue = [(-per_node[node_id], -own[-1], node_id) for node_id, own in on_nodes.items()]
        heapq.heapify(queue)
        while queue and left > 0:
            _, highest, node_id = heapq.heappop(queue)
            victims += slots[-highest]
            left -= 1
            per_node[node_id] -= 1
            own = on_nodes[node_id]
            own.pop()
            if own:
                heapq.heappush(queue, (-per_node[node_id], -own[-1], node_id))
    return victims
