"""Node pool scale-up: count the extra machines that unplaced tasks need, by simulating the scheduler.

Does no I/O.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from consensus.model.node import Node, NodeStatus
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.orchestrator.apps import global_apps
from hivemind.orchestrator.scheduler.capacity import (
    NOMINAL_MILLIS,
    ReservedResources,
    ReservedResourcesCache,
    to_millicores,
)
from hivemind.orchestrator.scheduler.cluster_snapshot import (
    PendingTask,
    SchedulerSnapshot,
    build_scheduler_snapshot,
    list_pending_tasks,
)
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.place import place_tasks

SCALE_UP_DELAY_S = 10.0
"""How long a task must be unplaced before it triggers a scale-up.

Within this time it may be placed anyway, for example because another task has just stopped.
"""


class UnplacedTaskSimulation:
    """The tasks that have been unplaced for at least `SCALE_UP_DELAY_S`, with a simulation of their placement.

    Attributes:
        left: the names of the containers that fit on no existing or expected node.
    """

    def __init__(self, state: State, soon_there: Iterable[Node], now_s: float) -> None:
        self._state = state
        waiting = [
            (task, replace(wish, demand=wish.demand.assume_unchecked_paths_exist()))
            for task, wish in list_pending_tasks(state)
            if task.is_unschedulable and not task.bound_to and now_s - task.created_at_s >= SCALE_UP_DELAY_S
        ]
        self._names = {task.id: task.name for task, _ in waiting}
        self._tasks: list[PendingTask] = [wish for _, wish in waiting]
        self._snapshot = SchedulerSnapshot(nodes=())
        self.left: list[str] = []
        if waiting:
            snapshot = build_scheduler_snapshot(state, self._tasks, NodeLoadAndCoordinates(), ReservedResourcesCache())
            self._snapshot = replace(snapshot, nodes=tuple(map(_treat_starting_node_as_ready, snapshot.nodes)))
            self.add_expected_nodes(soon_there)

    def add_expected_nodes(self, nodes: Iterable[Node]) -> None:
        """Add nodes that are about to join to the simulation, and update `left`."""
        if self._tasks:
            self._snapshot = self._make_snapshot_with(list(nodes))
            self.left = self._list_unplaced_names(self._snapshot)

    def estimate_placed_tasks_and_nodes(self, nodes: Sequence[Node]) -> tuple[int, int]:
        """Return how many more tasks would fit on the identical `nodes`, and the fewest nodes needed for that."""
        most = min(len(nodes), len(self.left))
        if not most or not (helped := len(self.left) - self._count_unplaced_with(nodes[:most])):
            return 0, 0
        low, high = 1, most
        while low < high:
            middle = (low + high) // 2
            if len(self.left) - self._count_unplaced_with(nodes[:middle]) >= helped:
                high = middle
            else:
                low = middle + 1
        return helped, low

    def _count_unplaced_with(self, nodes: Sequence[Node]) -> int:
        return len(self._list_unplaced_names(self._make_snapshot_with(nodes)))

    def _make_snapshot_with(self, nodes: Sequence[Node]) -> SchedulerSnapshot:
        reserved = {node.id: self._compute_global_app_reservation(node) for node in nodes}
        return replace(
            self._snapshot,
            nodes=(*self._snapshot.nodes, *nodes),
            reserved={**self._snapshot.reserved, **reserved},
        )

    def _list_unplaced_names(self, snapshot: SchedulerSnapshot) -> list[str]:
        return [self._names[each.task_id] for each in place_tasks(snapshot, self._tasks) if each.node_id is None]

    def _compute_global_app_reservation(self, node: Node) -> ReservedResources:
        """Return the resources that global apps, which run on every node, will reserve on `node`."""
        apps = [self._state.apps[name] for name in self._state.find(secondary_indexes.APPS_BY_TRAIT, "global")]
        needs = [
            app.spec.total_replica_resources
            for app in apps
            if global_apps.would_run_on_new_node(self._state, app, node)
        ]
        cpu = [to_millicores(each.cpu) for each in needs]
        return ReservedResources(
            sum(cpu), sum(each.memory_bytes for each in needs), len(needs), sum(each or NOMINAL_MILLIS for each in cpu)
        )


def _treat_starting_node_as_ready(node: Node) -> Node:
    """Treat a joining or restarting node as ready, since it soon will be."""
    passing = node.status in (NodeStatus.JOINING, NodeStatus.RESTARTING)
    return replace(node, status=NodeStatus.READY) if passing else node
