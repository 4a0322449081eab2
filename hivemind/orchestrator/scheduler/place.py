"""The scheduler's placement algorithm: chooses a node for each task of a batch.

Among the nodes that pass all filters, the node with the fewest replicas of the app wins. Ties are broken by the best
score, then the fewest tasks, then the lowest id. Nodes with a PreferNoSchedule taint are used only if no other node
fits. A task's `preferred_node` overrides this ranking if that node passes the filters, and so do the
nodes that have the files of its host paths (`near_files`).
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from math import isqrt

from msgspec import Struct

from consensus.commands import Placement
from consensus.model.affinity import AffinityTerm, make_affinity_labels, parse_affinity
from consensus.model.devices import choose_devices
from consensus.model.workload import has_untolerated_taint
from hivemind.orchestrator.scheduler.capacity import CandidateNode, ReservedResources, to_millicores
from hivemind.orchestrator.scheduler.cluster_snapshot import PendingTask, SchedulerSnapshot
from hivemind.orchestrator.scheduler.filters import (
    Filter,
    HasFreeCpu,
    HasFreeDevices,
    HasFreeMemory,
    HasVolumeData,
    HostNetworkPortsAreFree,
    NotDraining,
    NotInMaintenance,
    PublishedPortsAreFree,
    explain_no_node_fits,
    list_rejection_reasons,
    make_static_filters,
)
from hivemind.orchestrator.scheduler.node_queues import (
    FewestReplicasNodeQueue,
    LowestCostNodeQueue,
    NodeAssignmentLog,
    ZoneSpreadNodeQueue,
)
from hivemind.orchestrator.scheduler.score import NodeScorer, Score
from hivemind.orchestrator.scheduler.service_affinity import NO_AFFINITY, AffinityMatch
from hivemind.orchestrator.scheduler.task_requirements import TaskRequirements

_SOFT_TAINT_EFFECTS = ("PreferNoSchedule",)


def place_tasks(snapshot: SchedulerSnapshot, tasks: Sequence[PendingTask]) -> list[Placement]:
    """Place `tasks` in order, and return for each one either a node or the reason why no node fits.

    The result is deterministic. Takes about nodes·(distinct demands + large apps) + tasks·log(nodes) steps.
    """
    batch = _PlacementBatch(snapshot, tasks)
    return [batch.place(task) for task in tasks]


class ExplainedPlacement(Struct, frozen=True, kw_only=True):
    """A placement decision together with the reasons for it.

    Attributes:
        score: the score of the chosen node; None if no node fits.
        replicas_there: how many replicas of the app the chosen node already has.
        turned_down: messages that say how many nodes each filter rejected.
    """

    placement: Placement
    score: Score | None = None
    replicas_there: int = 0
    turned_down: tuple[str, ...] = ()


def place_with_explanations(snapshot: SchedulerSnapshot, tasks: Sequence[PendingTask]) -> list[ExplainedPlacement]:
    """Choose a node for each of `tasks` in order, and return each decision together with its reasons."""
    batch = _PlacementBatch(snapshot, tasks)
    return [batch.place_and_explain(task) for task in tasks]


class _SameRequirementsGroup:
    """The placement data shared by all tasks that have the same demand (scheduling requirements).

    Attributes:
        filters: the filters whose results stay the same for the whole batch.
        resource_filters: the filters whose results change as nodes fill up.
        tiers: the nodes that pass `filters`, in up to two groups: normal nodes first, then nodes with a
            PreferNoSchedule taint that the task does not tolerate.
        failure: the error message, set once no node fits any more.
    """

    def __init__(
        self,
        demand: TaskRequirements,
        candidates: Iterable[CandidateNode],
        affinity: AffinityMatch,
        scoring: NodeScorer,
        changes: NodeAssignmentLog,
    ) -> None:
        terms: Sequence[AffinityTerm] | str
        try:
            terms = parse_affinity(demand.node_affinity)
        except ValueError as error:
            terms = str(error)
        self.filters: list[Filter] = make_static_filters(demand, terms)
        self.bound_ports = demand.bound_ports
        self.resource_filters: list[Filter] = [HasFreeCpu(demand.cpu), HasFreeMemory(demand.memory_bytes)]
        if demand.bound_ports:
            self.resource_filters.append(HostNetworkPortsAreFree(demand.bound_ports))
        self.devices = demand.devices
        if demand.devices:
            self.resource_filters.append(HasFreeDevices(demand.devices))
        self.cpu_millis = to_millicores(demand.cpu)
        self.memory_bytes = demand.memory_bytes
        candidates = [
            candidate for candidate in candidates if all(rule.accepts_node(candidate) for rule in self.filters)
        ]
        preferred: list[CandidateNode] = []
        avoided: list[CandidateNode] = []
        for candidate in candidates:
            avoids = candidate.node.taints and has_untolerated_taint(
                candidate.node.taints, demand.tolerations, _SOFT_TAINT_EFFECTS
            )
            (avoided if avoids else preferred).append(candidate)
        self.tiers = [preferred, avoided] if avoided else [preferred]
        self.fits = self._make_capacity_check()
        self.affinity = affinity
        self.affinity_costs = scoring.affinity_costs(affinity)
        self.spread = demand.spread
        self.zones = {each.node.id: zone_of(each, demand.spread) for each in candidates} if demand.spread else {}
        self.queues = [LowestCostNodeQueue(tier, self.fits, self.affinity_costs, changes) for tier in self.tiers]
        self.failure: str | None = None

    def _make_capacity_check(self) -> Callable[[CandidateNode], bool]:
        """Return one function that checks all `resource_filters`, for speed: it runs several times per task."""
        cpu_millis, memory_bytes = self.cpu_millis, self.memory_bytes

        def fits(candidate: CandidateNode) -> bool:
            return (not cpu_millis or candidate.cpu_millis + cpu_millis <= candidate.cpu_millis_max) and (
                not memory_bytes or candidate.memory_bytes + memory_bytes <= candidate.memory_bytes_max
            )

        if self.devices:
            filters = self.resource_filters
            return lambda candidate: all(rule.accepts_node(candidate) for rule in filters)
        if ports := self.bound_ports:
            return lambda candidate: fits(candidate) and ports.isdisjoint(candidate.bound_ports)
        return fits


class _PlacementBatch:
    """The working state of the nodes while the tasks of a batch are placed one after another."""

    def __init__(self, snapshot: SchedulerSnapshot, tasks: Sequence[PendingTask]) -> None:
        nothing = ReservedResources()
        self._scoring = NodeScorer(snapshot.settings, [node.id for node in snapshot.nodes])
        self._changes = NodeAssignmentLog(kept=self._scoring.improves)
        cost = self._scoring.make_base_cost_function()
        self._candidates = {
            node.id: CandidateNode(
                node,
                snapshot.reserved.get(node.id, nothing),
                snapshot.settings,
                busy=snapshot.busy.get(node.id, 0.0),
                cost=cost,
                bound_ports=snapshot.bound_ports.get(node.id, frozenset()),
                held_devices=snapshot.held_devices.get(node.id, frozenset()),
            )
            for node in snapshot.nodes
        }
        self._pinned = dict(snapshot.pinned)
        self._companions = snapshot.companions
        self._spread = {app: dict(counts) for app, counts in snapshot.spread.items()}
        self._sizes = Counter(task.spread_key for task in tasks)
        # In the queue shared by all apps with the same demand, skipping the nodes that already run the app takes tasks²
        # steps. From this number of tasks on, a separate queue for the app is cheaper: building it takes one step per
        # node.
        self._own_queue_from = isqrt(2 * len(self._candidates)) + 1
        self._groups: dict[TaskRequirements, _SameRequirementsGroup] = {}
        self._affinities = snapshot.affinities
        self._queues: dict[tuple[str, TaskRequirements], list[FewestReplicasNodeQueue | ZoneSpreadNodeQueue]] = {}
        self._in_zone: dict[str, dict[str, Counter[str]]] = {}

    def place(self, task: PendingTask) -> Placement:
        group = self._get_requirements_group(task.demand)
        placement = self._try_place(task, group)
        if placement.node_id is None and task.room_on in self._candidates:
            kept = self._candidates[task.room_on]
            kept.reserve_task(group.cpu_millis, group.memory_bytes)
            self._changes.record_assignment(kept)
        return placement

    def _try_place(self, task: PendingTask, group: _SameRequirementsGroup) -> Placement:
        if group.failure is not None and task.node_id is None:
            return Placement(task.task_id, None, group.failure)
        candidate = self._choose_node(task, group)
        if candidate is None and task.node_id is not None:
            reason = explain_no_node_fits(self._list_allowed_nodes(task), self._list_task_filters(task, group))
            return Placement(task.task_id, None, f"bound to {task.node_id}: {reason}")
        if candidate is None:
            # Nodes only fill up while a batch is placed, so the later tasks with this demand fail for the same reason.
            group.failure = explain_no_node_fits(list(self._candidates.values()), self._list_task_filters(task, group))
            return Placement(task.task_id, None, group.failure)
        self._reserve_node_for_task(task, group, candidate)
        return Placement(task.task_id, candidate.node.id)

    def place_and_explain(self, task: PendingTask) -> ExplainedPlacement:
        group = self._get_requirements_group(task.demand)
        reasons = tuple(list_rejection_reasons(self._list_allowed_nodes(task), self._list_task_filters(task, group)))
        spread = dict(self._spread.get(task.spread_key, {}))
        hopeless = group.failure is not None and task.node_id is None
        candidate = None if hopeless else self._choose_node(task, group)
        score = None if candidate is None else self._scoring.score(candidate, group.affinity)
        replicas = 0 if candidate is None else spread.get(candidate.node.id, 0)
        return ExplainedPlacement(placement=self.place(task), score=score, replicas_there=replicas, turned_down=reasons)

    def _get_requirements_group(self, demand: TaskRequirements) -> _SameRequirementsGroup:
        group = self._groups.get(demand)
        if group is None:
            affinity = self._affinities.get(demand.service_affinity, NO_AFFINITY)
            group = _SameRequirementsGroup(demand, self._candidates.values(), affinity, self._scoring, self._changes)
            self._groups[demand] = group
        return group

    def _find_volume_nodes(self, volumes: Iterable[str]) -> dict[str, frozenset[str]]:
        return {name: self._pinned[name] for name in volumes if name in self._pinned}

    def _list_allowed_nodes(self, task: PendingTask) -> list[CandidateNode]:
        """Return the nodes that the task may use: the node that it is bound to, or else all nodes."""
        return [candidate for candidate in self._candidates.values() if task.node_id in (None, candidate.node.id)]

    def _list_task_filters(self, task: PendingTask, group: _SameRequirementsGroup) -> list[Filter]:
        if task.node_id is not None:
            # A bound task replaces one on the same node, which has its volumes and ports, also during maintenance.
            waived = (NotInMaintenance, NotDraining if task.resumes else PublishedPortsAreFree)
            filters = [rule for rule in group.filters if not isinstance(rule, waived)]
            return [*filters, *group.resource_filters]
        pinned = self._find_volume_nodes(task.demand.volumes)
        return [*group.filters, *([HasVolumeData(pinned)] if pinned else []), *group.resource_filters]

    def _choose_node(self, task: PendingTask, group: _SameRequirementsGroup) -> CandidateNode | None:
        spread = self._spread.setdefault(task.spread_key, {})
        if task.node_id is not None:
            bound = self._candidates.get(task.node_id)
            fits = bound is not None and all(rule.accepts_node(bound) for rule in self._list_task_filters(task, group))
            return bound if fits else None
        preferred = self._candidates.get(task.preferred_node or "")
        if preferred is not None and all(rule.accepts_node(preferred) for rule in self._list_task_filters(task, group)):
            return preferred
        if task.near_files and (candidate := self._find_best_node_near_files(task, group, spread)) is not None:
            return candidate
        if not task.demand.volumes:
            return self._find_best_node(task, group, spread)
        pinned = self._find_volume_nodes(task.demand.volumes)
        # Put a new volume on the node that has the other volumes mounted together with it. Otherwise the apps that
        # mount them all would fit on no node.
        companions = self._find_volume_nodes(
            chain.from_iterable(set(map(self._get_co_mounted_volumes, task.demand.volumes)))
        )
        if companions:
            candidate = self._find_best_node_with_data(task, pinned | companions, group, spread)
            if candidate is not None:
                return candidate
        return (
            self._find_best_node_with_data(task, pinned, group, spread)
            if pinned
            else self._find_best_node(task, group, spread)
        )

    def _find_best_node_near_files(
        self, task: PendingTask, group: _SameRequirementsGroup, spread: dict[str, int]
    ) -> CandidateNode | None:
        """Narrow the nodes that fit by each preference that leaves any, and return the best. None if none narrows."""
        filters = self._list_task_filters(task, group)
        fitting = chosen = frozenset(
            node_id for node_id, each in self._candidates.items() if all(rule.accepts_node(each) for rule in filters)
        )
        companions = self._find_volume_nodes(
            chain.from_iterable(map(self._get_co_mounted_volumes, task.demand.volumes))
        )
        for nodes in (*task.near_files, *(companions[name] for name in sorted(companions))):
            chosen = (chosen & nodes) or chosen
        return None if chosen == fitting else self._find_best_node_with_data(task, {"": chosen}, group, spread)

    def _get_co_mounted_volumes(self, volume: str) -> frozenset[str]:
        return self._companions.get(volume, frozenset())

    def _reserve_node_for_task(
        self, task: PendingTask, group: _SameRequirementsGroup, candidate: CandidateNode
    ) -> None:
        node_id, spread = candidate.node.id, self._spread[task.spread_key]
        candidate.reserve_task(group.cpu_millis, group.memory_bytes)
        if group.bound_ports:
            candidate.bound_ports |= group.bound_ports
        if group.devices and (holding := choose_devices(group.devices, candidate.node.devices, candidate.held_devices)):
            candidate.held_devices |= frozenset(holding.units)
        self._changes.record_assignment(candidate)
        spread[node_id] = spread.get(node_id, 0) + 1
        for label, in_zone in self._in_zone.get(task.spread_key, {}).items():
            zones = group.zones if label == group.spread else None
            in_zone[zones[node_id] if zones else zone_of(candidate, label)] += 1
        for name in task.demand.volumes:
            self._pinned[name] = frozenset((node_id,))

    def _find_best_node(
        self, task: PendingTask, group: _SameRequirementsGroup, spread: dict[str, int]
    ) -> CandidateNode | None:
        if self._sizes[task.spread_key] < self._own_queue_from and not group.zones:
            for shared in group.queues:
                candidate = shared.find_best_node(spread)
                if candidate is not None:
                    return candidate
                if shared.find_best_node(()) is not None:
                    # All nodes of this tier that fit have a replica already. They still come before the next tier, so
                    # the app's own queue decides among them.
                    break
        key = task.spread_key, task.demand
        queues = self._queues.get(key)
        if queues is None:
            queues = self._queues[key] = [self._make_node_queue(task, group, tier, spread) for tier in group.tiers]
        return next((candidate for queue in queues if (candidate := queue.find_best_node()) is not None), None)

    def _make_node_queue(
        self,
        task: PendingTask,
        group: _SameRequirementsGroup,
        candidates: Sequence[CandidateNode],
        spread: dict[str, int],
    ) -> FewestReplicasNodeQueue | ZoneSpreadNodeQueue:
        if not group.zones:
            return FewestReplicasNodeQueue(candidates, group.fits, group.affinity_costs, spread, self._changes)
        by_zone: dict[str, list[CandidateNode]] = {}
        for candidate in candidates:
            by_zone.setdefault(group.zones[candidate.node.id], []).append(candidate)
        queues = {
            zone: FewestReplicasNodeQueue(members, group.fits, group.affinity_costs, spread, self._changes)
            for zone, members in by_zone.items()
        }
        return ZoneSpreadNodeQueue(queues, self._count_replicas_by_zone(task, group.spread))

    def _count_replicas_by_zone(self, task: PendingTask, label: str) -> Counter[str]:
        """Return the number of replicas of the task's app in each zone. Nodes without the label form one zone."""
        of_app = self._in_zone.setdefault(task.spread_key, {})
        counts = of_app.get(label)
        if counts is None:
            counts = of_app[label] = Counter()
            for node_id, count in self._spread.get(task.spread_key, {}).items():
                if node_id in self._candidates:
                    counts[zone_of(self._candidates[node_id], label)] += count
        return counts

    def _find_best_node_with_data(
        self,
        task: PendingTask,
        pinned: dict[str, frozenset[str]],
        group: _SameRequirementsGroup,
        spread: dict[str, int],
    ) -> CandidateNode | None:
        """Return the best node among those that have the data of all of the task's local volumes."""
        node_ids = frozenset.intersection(*pinned.values())
        for tier in group.tiers:
            candidates = [candidate for candidate in tier if candidate.node.id in node_ids and group.fits(candidate)]
            if candidates:
                return self._make_node_queue(task, group, candidates, spread).find_best_node()
        return None


def zone_of(candidate: CandidateNode, label: str) -> str:
    return make_affinity_labels(candidate.node).get(label, "")
