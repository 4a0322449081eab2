"""The cluster snapshot that the scheduler's `place` function takes as input.

The snapshot is built from a `State`. It holds only the data that placement needs, so that tests can build one by hand.
"""

import math
from collections.abc import Iterable, Mapping, Sequence, Set
from itertools import chain

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.node import HostPort, Node
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.setting import read_settings_section
from consensus.model.task import Task
from consensus.queries.apps.devices import map_devices_to_tasks
from consensus.queries.network.endpoints import is_reached_at_own_nodes
from consensus.queries.network.isolation_needs import needs_isolation
from consensus.queries.nodes.volume_drain_blockers import find_draining_node_to_resume_on
from consensus.queries.security.process_engine_confinement import is_kept_off_process_engine
from consensus.queries.volumes.adoptions import find_adoption_in_progress
from consensus.queries.volumes.host_path_homes import NodePreferences, list_unchecked_paths, map_pinned_paths
from consensus.queries.volumes.per_replica_volumes import find_volume_not_owned_by_app, list_pending_pooled_volumes
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.orchestrator.scheduler.capacity import ReservedResources, ReservedResourcesCache
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.service_affinity import AffinityMatch, match_affinity
from hivemind.orchestrator.scheduler.task_requirements import (
    TaskRequirements,
    find_network_restriction,
    find_pool_requirement,
    taken_ports,
)


class PendingTask(Struct, frozen=True):
    """A task that has not been assigned to a node yet.

    Attributes:
        revision: set while the app is being rolled out. The task is then spread only among replicas of the same
            revision, because the others are about to be removed.
        node_id: the only node that the task may run on, or None for any node.
        room_on: the node where lower-priority tasks are being preempted for this task. The freed capacity is reserved
            for this task, and is not available to later tasks.
        resumes: whether the task may run on `node_id` even though that node is draining, because the task's volumes are
            still there.
        preferred_node: the node to use if the task fits there, because clients could reach the task's predecessor only
            at that node, or because that node has its copies of writable config files.
        near_files: sets of nodes to prefer because of the task's host paths, the most important first.
    """

    task_id: str
    app: str
    demand: TaskRequirements
    revision: int | None = None
    node_id: str | None = None
    room_on: str | None = None
    resumes: bool = False
    preferred_node: str | None = None
    near_files: tuple[frozenset[str], ...] = ()

    @property
    def spread_key(self) -> str:
        return self.app if self.revision is None else f"{self.app}@{self.revision}"


class SchedulerSnapshot(Struct, frozen=True, kw_only=True):
    """The state of the cluster before a batch of tasks is placed.

    Attributes:
        reserved: the resources requested by the tasks on each node, by node id. Nodes that are not listed have no
            tasks.
        spread: replica counts by `PendingTask.spread_key` and then node id, excluding replicas that will be replaced.
        pinned: the nodes that hold each local volume's data.
        companions: for each local volume without data, the volumes that apps mount together with it. The new volume
            should be placed on the nodes of those volumes.
        affinities: how well the nodes match each service affinity, keyed by the affinity's text.
        busy: each node's utilization as reported by gossip, by node id.
        bound_ports: the ports bound by host-network tasks, by node id. Lists only nodes that have such ports, and only
            if a pending task needs such ports.
        held_devices: the device units allocated to tasks, by node id.
    """

    nodes: tuple[Node, ...]
    reserved: Mapping[str, ReservedResources] = {}
    spread: Mapping[str, Mapping[str, int]] = {}
    pinned: Mapping[str, frozenset[str]] = {}
    companions: Mapping[str, frozenset[str]] = {}
    affinities: Mapping[str, AffinityMatch] = {}
    busy: Mapping[str, float] = {}
    bound_ports: Mapping[str, frozenset[HostPort]] = {}
    held_devices: Mapping[str, frozenset[str]] = {}
    settings: SchedulerSettings = SchedulerSettings()


def list_pending_tasks(state: State) -> list[tuple[Task, PendingTask]]:
    """Return the unplaced tasks that should run, in placement order: by priority, then oldest first."""
    return attach_scheduling_requirements(
        state, (task for task in map(state.tasks.__getitem__, state.unplaced_task_ids) if task.wanted)
    )


def attach_scheduling_requirements(state: State, found: Iterable[Task]) -> list[tuple[Task, PendingTask]]:
    """Pair each task with its scheduling requirements, and sort the pairs into placement order."""
    tasks = list(found)
    if not tasks:
        return []
    priorities = {key: state.priority(state.specs[key]) for key in {(task.app, task.revision) for task in tasks}}
    tasks.sort(
        key=lambda task: (
            -priorities[task.app, task.revision],
            task.created_at_s,
            task.app,
            task.slot,
            task.id,
        )
    )
    taken, preferences = taken_ports(state), NodePreferences(state)
    reached_at = {name: _map_slots_to_preferred_nodes(state, name) for name in {task.app for task in tasks}}
    demands: dict[tuple[str, int, int], TaskRequirements] = {}
    pending = []
    for task in tasks:
        spec = state.specs[task.app, task.revision]
        slot = task.slot if spec.has_per_replica_volumes or task.app in state.app_volumes else 0
        key = (task.app, task.revision, slot)
        demand = demands.get(key)
        if demand is None:
            app = state.apps.get(task.app)
            architecture = "" if app is None else app.architectures.get(task.revision, "")
            resolved = state.resolve_task_spec(task)
            demand = demands[key] = TaskRequirements.from_spec(
                resolved,
                _select_node_bound_volumes(state, (mount.name for mount in resolved.all_volume_mounts)),
                architecture=architecture,
                taken_ports=taken,
                tenant=state.find_required_tenant_label(spec.namespace),
                guard=find_network_restriction(state, task.app, spec),
                restricted=needs_isolation(state, task.app, spec),
                confined=is_kept_off_process_engine(state, task.app),
            )
            if spec.all_volume_mounts:
                demand = demands[key] = replace(
                    demand,
                    foreign_volume=find_volume_not_owned_by_app(state, spec, slot) if slot else "",
                    volume_paths=state.list_per_node_volume_paths(spec),
                    pool=find_pool_requirement(state, demand.volumes, list_pending_pooled_volumes(state, spec, slot)),
                )
        near_files: tuple[frozenset[str], ...] = ()
        if demand.host_paths or demand.volume_paths:
            homes = tuple(map_pinned_paths(state, task).items())
            if homes:
                demand = replace(demand, path_homes=homes)
            else:
                demand = replace(demand, unchecked_paths=list_unchecked_paths(state, task))
                near_files = preferences.list_preferred_nodes(task)
        revision = task.revision if task.app in state.changing_apps else None
        writer = find_draining_node_to_resume_on(state, task)
        node_id = task.bound_to or writer or None
        # Prefer the node that an adopted project ran on, because it has the project's images and host paths.
        adoption = find_adoption_in_progress(state, spec.namespace)
        preferred = reached_at[task.app].get(task.slot) if adoption is None else adoption.node_id
        wish = PendingTask(
            task.id,
            task.app,
            demand,
            revision,
            node_id,
            resumes=bool(writer),
            preferred_node=preferred,
            near_files=near_files,
        )
        pending.append((task, wish))
    return pending


def _select_node_bound_volumes(state: State, names: Iterable[str]) -> frozenset[str]:
    """Return the names of the volumes whose data is bound to a single node."""
    return frozenset(name for name in names if (volume := state.volumes.get(name)) is not None and volume.is_bound)


def _map_slots_to_preferred_nodes(state: State, name: str) -> dict[int, str]:
    """Map each slot to the node of its oldest replica, if the app publishes a port in `host` mode or keeps files there.

    Kept files do not hold more than an even share of the replicas on a node, nor a replica that is being rebalanced.
    """
    app = state.apps.get(name)
    if app is None or not ((is_reached := is_reached_at_own_nodes(state, app)) or app.spec.has_kept_files):
        return {}
    tasks = sorted(state.list_app_tasks(name), key=lambda task: (task.wanted, -task.created_at_s, task.id))
    nodes = {task.slot: task.node_id for task in tasks if task.node_id is not None}
    if is_reached:
        return nodes
    moving = {task.slot for task in tasks if task.id in state.moves}
    share = math.ceil(app.spec.replicas / max(1, sum(node.schedulable for node in state.nodes.values())))
    slots_by_node: dict[str, list[int]] = {}
    for slot in sorted(nodes.keys() - moving):
        slots_by_node.setdefault(nodes[slot], []).append(slot)
    return {slot: node_id for node_id, slots in slots_by_node.items() for slot in slots[:share]}


def build_scheduler_snapshot(
    state: State, pending: Sequence[PendingTask], node_metrics: NodeLoadAndCoordinates, cache: ReservedResourcesCache
) -> SchedulerSnapshot:
    """Build the snapshot for placing `pending`.

    Reads all nodes, the apps of `pending`, and the tasks that are new since the last call with the same `cache`.
    """
    apps = {task.spread_key: task for task in pending}
    volumes = frozenset(chain.from_iterable(task.demand.volumes for task in pending))
    pinned = _map_volume_nodes(state, volumes)
    companions = _map_co_mounted_volumes(state, volumes - pinned.keys())
    affinities = {task.demand.service_affinity for task in pending}
    cache.keep_only(state)
    return SchedulerSnapshot(
        nodes=tuple(sorted(state.nodes.values(), key=lambda node: node.id)),
        reserved={node_id: cache.get_node_reservations(state, node_id) for node_id in state.nodes},
        spread={key: _count_replicas_by_node(state, task) for key, task in apps.items()},
        pinned=pinned | _map_volume_nodes(state, frozenset().union(*set(companions.values())) - volumes),
        companions=companions,
        affinities={text: match_affinity(state, text, node_metrics.coordinates) for text in affinities if text},
        busy=node_metrics.busy,
        bound_ports=_map_host_network_ports(state) if any(task.demand.bound_ports for task in pending) else {},
        held_devices={
            each.id: frozenset(map_devices_to_tasks(state, each)) for each in state.nodes.values() if each.holdings
        },
        settings=read_settings_section(state.settings, SchedulerSettings),
    )


def _count_replicas_by_node(state: State, pending: PendingTask) -> dict[str, int]:
    counts: dict[str, int] = {}
    for task_id in state.task_ids_by_app.get(pending.app, ()):
        task = state.tasks[task_id]
        if pending.revision is not None and task.revision != pending.revision:
            continue
        # An outdated replica must not push its successor to another node: rollouts would undo the spread.
        if task.node_id is not None and task.wanted and not state.is_outdated(task):
            counts[task.node_id] = counts.get(task.node_id, 0) + 1
    return counts


def _map_host_network_ports(state: State) -> dict[str, frozenset[HostPort]]:
    ports: dict[str, frozenset[HostPort]] = {}
    for app, revision in state.get_indexed_keys(secondary_indexes.SPECS_BY_NETWORK_MODE, "host"):
        bound = state.specs[app, revision].bound_ports
        for task in state.list_app_tasks(app) if bound else ():
            if task.node_id is not None and task.revision == revision:
                ports[task.node_id] = ports.get(task.node_id, bound) | bound
    return ports


def _map_volume_nodes(state: State, volumes: Iterable[str]) -> dict[str, frozenset[str]]:
    names = list(volumes)
    users = _map_tasks_by_mounted_volume(state, {name for name in names if state.volumes[name].node_id is None})
    return {name: nodes for name in names if (nodes := _nodes_of_volume(state, name, users.get(name, ())))}


def _map_tasks_by_mounted_volume(state: State, volumes: Set[str]) -> dict[str, list[Task]]:
    """Map each of `volumes` to the tasks that mount it."""
    users: dict[str, list[Task]] = {}
    for app in {app for app, _ in state.find_rows_mounting("specs", volumes)}:
        for task in state.list_app_tasks(app):
            for name in {
                mount.name for mount in state.resolve_task_spec(task).resolve_for_replica(task.slot).all_volume_mounts
            } & volumes:
                users.setdefault(name, []).append(task)
    return users


def _map_co_mounted_volumes(state: State, volumes: frozenset[str]) -> dict[str, frozenset[str]]:
    """Map each of `volumes` to the local volumes that apps mount together with it, directly or transitively.

    All volumes of a group map to the same set, which contains the whole group.
    """
    groups: dict[str, frozenset[str]] = {}
    unread, seen = set(volumes), set[str]()
    while unread:
        apps = set(state.find(secondary_indexes.BY_MOUNT["apps"], *unread)) - seen
        unread, seen = set(), seen | apps
        for app in apps:
            mounts = state.apps[app].spec.all_volume_mounts
            local = _select_node_bound_volumes(state, (mount.name for mount in mounts if not mount.per_replica))
            if len(local) > 1:
                unread |= local - groups.keys()
                group = local.union(*(groups.get(name, ()) for name in local))
                groups.update(dict.fromkeys(group, group))
    return {name: groups[name] for name in volumes if name in groups}


def _nodes_of_volume(state: State, volume: str, users: Iterable[Task]) -> frozenset[str]:
    """Return the node that the volume is bound to or, if it is unbound, the nodes of the tasks that mount it."""
    bound = state.volumes[volume].node_id
    if bound is not None:
        return frozenset({bound})
    placed = [task for task in users if task.node_id in state.nodes]
    held = [task for task in placed if task.node_id is not None and state.nodes[task.node_id].tasks_count_as_alive]
    wanted = [task for task in held if task.wanted]
    return frozenset(task.node_id for task in wanted or held if task.node_id is not None)
