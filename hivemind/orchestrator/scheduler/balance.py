"""Rebalancing: finds one running replica to move to another node, to keep the cluster balanced.

There are two goals, in this order: spread each app over its zones and nodes, and even out the load among the nodes.
Every move improves the first goal, or improves the second without harming the first. So rebalancing terminates, and
moves never undo each other.

Load imbalance is measured by the tasks' resource requests, because those change only when tasks move. However, a
replica only moves to the node that the scheduler would choose for a new task now. So no replica moves to a node whose
measured load (reported by gossip) is high, and a replica that was just placed stays where it is. With a scheduling
strategy other than WorstFit, uneven load is intended, and only the spread of apps is improved.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from msgspec import Struct

from consensus.model.affinity import make_affinity_labels, parse_affinity
from consensus.model.app import App
from consensus.model.node import Node, NodeStatus
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.task import Health, Task
from consensus.model.workload import has_untolerated_taint
from consensus.queries.network.endpoints import is_reached_at_own_nodes
from consensus.queries.network.isolation_needs import needs_isolation
from consensus.queries.volumes.data_transfers import is_site_service
from consensus.queries.volumes.host_path_homes import depends_on_local_files
from consensus.queries.volumes.single_writer_rule import list_single_writer_volumes
from consensus.store.anonymous_volumes import list_anonymous_mounts
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.orchestrator.scheduler.capacity import (
    NOMINAL_MILLIS,
    CandidateNode,
    ReservedResourcesCache,
    to_millicores,
)
from hivemind.orchestrator.scheduler.filters import make_static_filters
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.score import NodeScorer
from hivemind.orchestrator.scheduler.service_affinity import AffinityMatch, match_affinity
from hivemind.orchestrator.scheduler.task_requirements import TaskRequirements, find_network_restriction, taken_ports

RETRY_AFTER_S = 600.0
"""How long an app is excluded from rebalancing after one of its moves has failed."""
MAX_SEARCHED_NODES = 16
"""How many of the most heavily reserved nodes are searched for a replica to move when evening out load."""
_DAEMON_DOWN_STATUSES = (NodeStatus.LOST, NodeStatus.RESTARTING)
_NONE: Map[str, None] = Map()


class Relocation(Struct, frozen=True):
    """A proposal to move the replica `task` to the node `node_id`. `reason` is shown to users."""

    task: Task
    node_id: str
    reason: str


class _ReplicaCountsByLocation(Struct, frozen=True):
    """The replica counts of one app per node id and per zone. A zone is a value of the node label `label`."""

    label: str
    by_node: Counter[str]
    by_zone: Counter[str]


class Balancer:
    """Searches one version of the cluster state for a replica to move.

    `wall_s` is the current Unix time. It is compared with the times at which nodes became ready and moves failed.
    """

    def __init__(
        self,
        state: State,
        settings: SchedulerSettings,
        node_metrics: NodeLoadAndCoordinates,
        cache: ReservedResourcesCache,
        wall_s: float,
    ) -> None:
        self._state = state
        self._settings = settings
        self._wall_s = wall_s
        cache.keep_only(state)
        nodes = [node for _, node in sorted(state.nodes.items()) if node.schedulable]
        self._scoring = NodeScorer(settings, [node.id for node in nodes])
        cost = self._scoring.make_base_cost_function()
        busy = node_metrics.busy
        self._candidates = {
            node.id: CandidateNode(
                node, cache.get_node_reservations(state, node.id), settings, busy=busy.get(node.id, 0.0), cost=cost
            )
            for node in nodes
        }
        settled = (candidate for candidate in self._candidates.values() if self._is_node_stable(candidate.node))
        self._settled = sorted(settled, key=lambda candidate: candidate.rank)
        self._taken_ports = taken_ports(state)
        self._coordinates = node_metrics.coordinates
        self._fitting: dict[TaskRequirements, list[CandidateNode]] = {}
        self._movable: dict[str, bool] = {}
        self._affinities: dict[str, tuple[AffinityMatch, Mapping[str, float]]] = {}

    def _is_node_stable(self, node: Node) -> bool:
        return self._wall_s - node.status_since_s >= self._settings.rebalance_settle_s

    def next_relocation(self, apps: Iterable[str]) -> Relocation | None:
        """Return the next replica to move, or None if the cluster is balanced.

        Only the apps in `apps` are checked for an uneven spread.
        """
        if len(self._candidates) < 2 or not self._settled:
            return None
        # A node whose daemon is down may still forward requests to the replicas that it last knew about.
        away = (node for node in self._state.nodes.values() if node.status in _DAEMON_DOWN_STATUSES)
        if any(node.status is NodeStatus.RESTARTING or not self._is_node_stable(node) for node in away):
            return None
        for name in sorted(apps):
            relocation = self._find_move_improving_spread(name)
            if relocation is not None:
                return relocation
        return self._find_load_balancing_move() if self._settings.strategy == "WorstFit" else None

    # -- spread

    def _find_move_improving_spread(self, name: str) -> Relocation | None:
        app = self._state.apps.get(name)
        if app is None or not self._is_app_movable_cached(app):
            return None
        spread = self._count_replica_spread(app)
        _, costs = self._get_affinity_costs(app)
        best: tuple[tuple[int, int, int, float], CandidateNode, CandidateNode] | None = None
        for source in self._find_most_replicas_node_per_zone(spread):
            for target in self._find_best_target_per_zone(app, spread):
                gain = self._compute_replica_count_gap(spread, source, target)
                if gain > (0, 0):
                    rank = (*gain, -spread.by_node[target.node.id], -_compute_node_cost(target, costs))
                    if best is None or rank > best[0]:
                        best = rank, source, target
        if best is None:
            return None
        _, source, target = best
        before, after = spread.by_node[source.node.id], spread.by_node[target.node.id]
        reason = f"moved to spread the app: {before} replicas were on {source.node.id}, {after} on {target.node.id}"
        return Relocation(self._newest_task(app, source.node.id), target.node.id, reason)

    def _compute_replica_count_gap(
        self, spread: _ReplicaCountsByLocation, source: CandidateNode, target: CandidateNode
    ) -> tuple[int, int]:
        """Return how many more replicas the source has than the target, as (zone difference, node difference).

        Return (0, 0) if a move would not improve the spread.
        """
        zones = 0
        here, there = self._candidate_zone(source, spread.label), self._candidate_zone(target, spread.label)
        if here != there:
            zones = spread.by_zone[here] - spread.by_zone[there]
            if zones >= 2:
                return zones, 0
            if zones < 1:
                return 0, 0
        nodes = spread.by_node[source.node.id] - spread.by_node[target.node.id]
        return (0, nodes) if nodes >= 2 else (0, 0)

    def _find_most_replicas_node_per_zone(self, spread: _ReplicaCountsByLocation) -> list[CandidateNode]:
        fullest: dict[str, CandidateNode] = {}
        for node_id in sorted(spread.by_node):
            candidate = self._candidates.get(node_id)
            if candidate is None:
                continue
            known = fullest.get(zone := self._candidate_zone(candidate, spread.label))
            count, most = spread.by_node[node_id], 0 if known is None else spread.by_node[known.node.id]
            if known is None or (count, candidate.booked) > (most, known.booked):
                fullest[zone] = candidate
        return list(fullest.values())

    def _find_best_target_per_zone(self, app: App, spread: _ReplicaCountsByLocation) -> list[CandidateNode]:
        best: dict[str, CandidateNode] = {}
        for candidate in self._list_target_nodes(app):
            known = best.get(zone := self._candidate_zone(candidate, spread.label))
            if known is None or spread.by_node[candidate.node.id] < spread.by_node[known.node.id]:
                # Remove the entry first, so that zones stay in the order of their target nodes: placement breaks ties
                # by taking the first node.
                best.pop(zone, None)
                best[zone] = candidate
        return list(best.values())

    # -- load

    def _find_load_balancing_move(self) -> Relocation | None:
        least = min(candidate.booked for candidate in self._settled)
        fullest = sorted(self._candidates.values(), key=lambda candidate: (-candidate.booked, candidate.node.id))
        for source in fullest[:MAX_SEARCHED_NODES]:
            if source.booked - least <= self._settings.rebalance_threshold:
                return None
            best = min(self._relocations_from(source), key=lambda option: option[:2], default=None)
            if best is not None:
                return best[2]
        return None

    def _relocations_from(self, source: CandidateNode) -> Iterator[tuple[float, str, Relocation]]:
        """Yield at most one possible move per app away from the node `source`.

        Each item is a tuple: the reserved fraction of the fuller of the two nodes after the move, the task id, and the
        move.
        """
        margin = self._settings.rebalance_threshold / 4
        for name in sorted({task.app for task in self._state.list_node_tasks(source.node.id)}):
            app = self._state.apps.get(name)
            if app is None or not self._is_app_movable_cached(app):
                continue
            spread = self._count_replica_spread(app)
            if not spread.by_node[source.node.id]:
                continue
            target = self._find_emptier_target(app, spread, source)
            if target is None:
                continue
            after = _reserved_fraction_with(target, app, 1)
            # Without the margin, a move might merely swap the loads of the two nodes.
            if after <= source.booked - margin:
                task = self._newest_task(app, source.node.id)
                reason = f"moved to share the load: {source.booked:.0%} of {source.node.id} was reserved, "
                reason += f"{target.booked:.0%} of {target.node.id}"
                yield (
                    max(after, _reserved_fraction_with(source, app, -1)),
                    task.id,
                    Relocation(task, target.node.id, reason),
                )

    def _find_emptier_target(
        self, app: App, spread: _ReplicaCountsByLocation, source: CandidateNode
    ) -> CandidateNode | None:
        """Return the node on which a replica from `source` would be placed now.

        Return None unless that node is emptier than `source` by more than the rebalance threshold.
        """
        affinity, costs = self._get_affinity_costs(app)
        target = next(
            (
                candidate
                for candidate in self._list_target_nodes(app)
                if self._move_preserves_spread(spread, source, candidate)
            ),
            None,
        )
        if target is None or source.booked - target.booked <= self._settings.rebalance_threshold:
            return None
        resources = app.spec.total_replica_resources
        without = source.without_task(to_millicores(resources.cpu), resources.memory_bytes)
        if _compute_node_cost(target, costs) >= _compute_node_cost(without, costs):
            return None
        worse = affinity.value(target.node.id) < affinity.value(source.node.id)
        return None if worse else target

    def _get_affinity_costs(self, app: App) -> tuple[AffinityMatch, Mapping[str, float]]:
        text = app.spec.service_affinity or ""
        known = self._affinities.get(text)
        if known is None:
            affinity = match_affinity(self._state, text, self._coordinates)
            known = self._affinities[text] = affinity, self._scoring.affinity_costs(affinity)
        return known

    def _move_preserves_spread(
        self, spread: _ReplicaCountsByLocation, source: CandidateNode, target: CandidateNode
    ) -> bool:
        here, there = self._candidate_zone(source, spread.label), self._candidate_zone(target, spread.label)
        if here != there and spread.by_zone[here] <= spread.by_zone[there]:
            return False
        return spread.by_node[source.node.id] > spread.by_node[target.node.id]

    # -- what may move, and where to

    def _is_app_movable_cached(self, app: App) -> bool:
        known = self._movable.get(app.name)
        if known is None:
            known = self._movable[app.name] = self._is_app_movable(app)
        return known

    def _is_app_movable(self, app: App) -> bool:
        """Return whether the app's replicas may be moved.

        All replicas must be serving, no change to the app may be in progress, and a replica must be able to run at the
        same time as its replacement.
        """
        state, spec = self._state, app.spec
        fixed = spec.is_global or spec.keep_lost or bool(spec.bound_ports or spec.device_requests)
        if not spec.rebalance or fixed or app.name in state.changing_apps or is_reached_at_own_nodes(state, app):
            return False
        if self._list_local_volumes(app) or list_single_writer_volumes(state, app, spec) or is_site_service(state, app):
            return False
        tasks = self._list_desired_tasks(app)
        if app.name in state.app_volumes and any(list_anonymous_mounts(state, task) for task in tasks):
            return False
        # With a single replica and no health check, there is no way to know when the replacement is ready for requests.
        if len(tasks) == 1 and tasks[0].status.health is Health.NONE:
            return False
        # Evening out the load does not justify separating an app from what it wrote to its config files.
        if len(tasks) == 1 and spec.has_kept_files:
            return False
        is_settled = len(tasks) == spec.replicas and all(
            task.serving and not state.is_outdated(task) and not self._move_failed_recently(task) for task in tasks
        )
        return is_settled and not depends_on_local_files(state, spec, tasks)

    def _list_local_volumes(self, app: App) -> frozenset[str]:
        volumes = (self._state.volumes.get(mount.name) for mount in app.spec.all_volume_mounts)
        return frozenset(volume.name for volume in volumes if volume is not None and volume.type == "local")

    def _move_failed_recently(self, task: Task) -> bool:
        move = self._state.moves.get(task.id)
        return move is not None and move.failed_at_s is not None and self._wall_s - move.failed_at_s < RETRY_AFTER_S

    def _list_desired_tasks(self, app: App) -> list[Task]:
        ids = self._state.task_ids_by_app.get(app.name, _NONE)
        return [task for task in map(self._state.tasks.__getitem__, ids) if task.wanted]

    def _list_target_nodes(self, app: App) -> list[CandidateNode]:
        """Return the nodes that can run one more replica of `app`, best first, ignoring the app's spread."""
        demand = TaskRequirements.from_spec(
            self._state.apply_tenant_defaults(app.spec),
            self._list_local_volumes(app),
            architecture=app.architectures.get(app.revision, ""),
            taken_ports=self._taken_ports,
            tenant=self._state.find_required_tenant_label(app.spec.namespace),
            guard=find_network_restriction(self._state, app.name, app.spec),
            restricted=needs_isolation(self._state, app.name, app.spec),
            confined=app.confined,
        )
        targets = self._fitting.get(demand)
        if targets is None:
            targets = self._fitting[demand] = list(self._list_fitting_nodes(demand))
            _, costs = self._get_affinity_costs(app)
            if costs:
                targets.sort(key=lambda candidate: (_compute_node_cost(candidate, costs), candidate.rank))
        return targets

    def _list_fitting_nodes(self, demand: TaskRequirements) -> Iterator[CandidateNode]:
        try:
            filters = make_static_filters(demand, parse_affinity(demand.node_affinity))
        except ValueError:
            return
        cpu_millis = to_millicores(demand.cpu)
        for candidate in self._settled:
            if has_untolerated_taint(candidate.node.taints, demand.tolerations, ("PreferNoSchedule",)):
                continue
            roomy = (not cpu_millis or candidate.cpu_millis + cpu_millis <= candidate.cpu_millis_max) and (
                not demand.memory_bytes or candidate.memory_bytes + demand.memory_bytes <= candidate.memory_bytes_max
            )
            if roomy and all(rule.accepts_node(candidate) for rule in filters):
                yield candidate

    def _count_replica_spread(self, app: App) -> _ReplicaCountsByLocation:
        label = app.spec.spread or ""
        by_node = Counter(task.node_id for task in self._list_desired_tasks(app) if task.node_id is not None)
        by_zone: Counter[str] = Counter()
        for node_id, count in by_node.items():
            node = self._state.nodes.get(node_id)
            if node is not None:
                by_zone[_zone_of(node, label)] += count
        return _ReplicaCountsByLocation(label, by_node, by_zone)

    def _candidate_zone(self, candidate: CandidateNode, label: str) -> str:
        return _zone_of(candidate.node, label)

    def _newest_task(self, app: App, node_id: str) -> Task:
        tasks = [task for task in self._list_desired_tasks(app) if task.node_id == node_id]
        return max(tasks, key=lambda task: (task.created_at_s, task.id))


def _compute_node_cost(candidate: CandidateNode, affinity_costs: Mapping[str, float]) -> float:
    """Return the node's cost (its negated score), computed the same way as for placement."""
    return candidate.rank[0] + affinity_costs.get(candidate.node.id, 0.0)


def _zone_of(node: Node, label: str) -> str:
    return make_affinity_labels(node).get(label, "") if label else ""


def _reserved_fraction_with(candidate: CandidateNode, app: App, replicas: int) -> float:
    """Return the node's reserved fraction after adding `replicas` replicas of `app` (removing, if negative)."""
    resources = app.spec.total_replica_resources
    nominal = candidate.nominal_millis + replicas * (to_millicores(resources.cpu) or NOMINAL_MILLIS)
    cpu = nominal / candidate.cpu_millis_max if candidate.cpu_millis_max else 0.0
    memory = candidate.memory_bytes + replicas * resources.memory_bytes
    return max(cpu, memory / candidate.memory_bytes_max if candidate.memory_bytes_max else 0.0)
