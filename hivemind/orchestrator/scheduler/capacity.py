"""Tracks how much CPU and memory is reserved on each node, for the scheduler.

The reserved amount is the sum of the resource requests of the node's tasks. Its limit is the node's capacity times the
overcommit ratio.
"""

from collections.abc import Callable
from copy import copy

from msgspec import Struct
from msgspec.structs import astuple

from consensus.model.container_resources import Resources
from consensus.model.node import HostPort, Node
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.store.persistent_map import Map
from consensus.store.state import State
from runtime.supervision.error_boundary import report_error

_NONE: Map[str, None] = Map()
_NO_PORTS: frozenset[HostPort] = frozenset()
NOMINAL_MILLIS = 100
"""The CPU, in millicores, assumed for a task without a CPU request when nodes are ranked.

It is not counted when filters check for free capacity. The value is Kubernetes' `DefaultMilliCPURequest`. Without it, a
node full of such tasks would look empty.
"""


class ReservedResources(Struct, frozen=True):
    """The sum of the requests of all tasks on one node. CPU is in thousandths of a core, so that sums are exact.

    `nominal_millis` is the CPU total used for ranking nodes: each task without a CPU request counts as NOMINAL_MILLIS.
    """

    cpu_millis: int = 0
    memory_bytes: int = 0
    tasks: int = 0
    nominal_millis: int = 0

    def without_task(self, resources: Resources) -> ReservedResources:
        """Return these totals minus one task that requests `resources`."""
        own_millis = to_millicores(resources.cpu)
        return ReservedResources(
            self.cpu_millis - own_millis,
            self.memory_bytes - resources.memory_bytes,
            self.tasks - 1,
            self.nominal_millis - (own_millis or NOMINAL_MILLIS),
        )


class _NodeRequestTotals:
    """The requests of one node's tasks, by task id, and their sum."""

    def __init__(self) -> None:
        self.task_ids = _NONE
        self.reserved = ReservedResources()
        self._requests: dict[str, tuple[int, int]] = {}
        """The requests by task id, as (CPU in millicores, memory in bytes)."""
        self._unread: set[str] = set()

    def update(self, state: State, task_ids: Map[str, None]) -> None:
        """Update the totals for added and removed tasks, and retry tasks whose requests could not be read."""
        cpu_millis, memory_bytes, _, nominal_millis = astuple(self.reserved)
        changed, self._unread = self._unread.union(task_ids.diff(self.task_ids)), set()
        for task_id in changed:
            old = self._requests.pop(task_id, None)
            new = self._read_task_requests(state, task_id) if task_id in task_ids else None
            for sign, request in ((-1, old), (1, new)):
                if request is not None:
                    cpu_millis += sign * request[0]
                    nominal_millis += sign * (request[0] or NOMINAL_MILLIS)
                    memory_bytes += sign * request[1]
            if new is not None:
                self._requests[task_id] = new
        self.task_ids, self.reserved = (
            task_ids,
            ReservedResources(cpu_millis, memory_bytes, len(task_ids), nominal_millis),
        )

    def _read_task_requests(self, state: State, task_id: str) -> tuple[int, int]:
        try:
            resources = state.resolve_task_spec(state.tasks[task_id]).total_replica_resources
            return to_millicores(resources.cpu), resources.memory_bytes
        except Exception as error:
            # Count a task whose requests cannot be read as requesting nothing. Otherwise it would block the placement
            # of all other tasks.
            report_error(f"app {state.tasks[task_id].app}", error)
            self._unread.add(task_id)
            return 0, 0


class ReservedResourcesCache:
    """Caches each node's reserved resources between scheduling passes.

    Only tasks that were added or removed since the last pass are counted, because a task's requests change only when
    its tenant's defaults change.
    """

    def __init__(self) -> None:
        self._known: dict[str, _NodeRequestTotals] = {}
        self._tenants: object = None

    def get_node_reservations(self, state: State, node_id: str) -> ReservedResources:
        if state.tenants is not self._tenants:
            self._known, self._tenants = {}, state.tenants
        task_ids = state.task_ids_by_node.get(node_id, _NONE)
        known = self._known.get(node_id)
        if known is None or known.task_ids is not task_ids:
            # Remove the entry while updating it, so that an error cannot leave a partial sum in the cache.
            known = self._known.pop(node_id, None) or _NodeRequestTotals()
            known.update(state, task_ids)
            self._known[node_id] = known
        return known.reserved

    def count_uncached_tasks(self, state: State) -> int:
        """Return how many tasks the next scheduling pass has to count because the cache does not cover them."""
        known = self._known if state.tenants is self._tenants else {}
        return sum(
            len(task_ids.diff(known[node_id].task_ids) if node_id in known else task_ids)
            for node_id, task_ids in state.task_ids_by_node.items()
        )

    def keep_only(self, state: State) -> None:
        """Drop nodes that are no longer in `state`."""
        if len(self._known) > len(state.nodes):
            self._known = {node_id: known for node_id, known in self._known.items() if node_id in state.nodes}


def to_millicores(cpu: float) -> int:
    """Convert CPU cores to millicores (thousandths of a core)."""
    return round(cpu * 1000)


def _no_cost(candidate: CandidateNode) -> float:
    return 0.0


class CandidateNode:
    """A node being considered for a batch of tasks, with its capacity and the resources reserved so far.

    Attributes:
        booked: the reserved fraction of its scarcest resource; it only grows while a batch is placed.
        busy: the measured usage of its scarcest resource, as a fraction, reported by gossip.
        bound_ports: the ports bound on the node by tasks that use host networking.
        held_devices: the device units on the node that are allocated to tasks.
        rank: the sort key of nodes, lowest first: cost (from `booked` and `busy`), number of tasks, id.
    """

    __slots__ = (
        "_cost",
        "booked",
        "bound_ports",
        "busy",
        "cpu_millis",
        "cpu_millis_max",
        "held_devices",
        "memory_bytes",
        "memory_bytes_max",
        "node",
        "nominal_millis",
        "rank",
        "tasks",
    )

    def __init__(
        self,
        node: Node,
        reserved: ReservedResources,
        settings: SchedulerSettings,
        *,
        busy: float = 0.0,
        cost: Callable[[CandidateNode], float] = _no_cost,
        bound_ports: frozenset[HostPort] = _NO_PORTS,
        held_devices: frozenset[str] = frozenset(),
    ) -> None:
        self.node = node
        self.bound_ports = bound_ports
        self.held_devices = held_devices
        self.cpu_millis_max = int(node.facts.cpu_cores * settings.cpu_overcommit_ratio * 1000)
        self.memory_bytes_max = int(node.facts.memory_bytes * settings.memory_overcommit_ratio)
        self.cpu_millis = reserved.cpu_millis
        self.memory_bytes = reserved.memory_bytes
        self.nominal_millis = reserved.nominal_millis
        self.tasks = reserved.tasks
        self.busy = busy
        self._cost = cost
        self._update_rank()

    def reserve_task(self, cpu_millis: int, memory_bytes: int) -> None:
        """Reserve the requests of one more task."""
        self.cpu_millis += cpu_millis
        self.nominal_millis += cpu_millis or NOMINAL_MILLIS
        self.memory_bytes += memory_bytes
        self.tasks += 1
        self._update_rank()

    def without_task(self, cpu_millis: int, memory_bytes: int) -> CandidateNode:
        """Return a copy of this candidate minus one task with the given requests."""
        fewer = copy(self)
        fewer.cpu_millis -= cpu_millis
        fewer.nominal_millis -= cpu_millis or NOMINAL_MILLIS
        fewer.memory_bytes -= memory_bytes
        fewer.tasks -= 1
        fewer._update_rank()
        return fewer

    def _update_rank(self) -> None:
        cpu = self.nominal_millis / self.cpu_millis_max if self.cpu_millis_max else 0.0
        memory = self.memory_bytes / self.memory_bytes_max if self.memory_bytes_max else 0.0
        self.booked = cpu if cpu > memory else memory
        self.rank: tuple[float, int, str] = (self._cost(self), self.tasks, self.node.id)
