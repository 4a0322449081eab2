"""Queries about replicated volumes: their groups, policies, storage pools and failover conditions.

A volume group is a set of volumes that are mounted together ("companions"), and so are replicated and moved together.
One node, the writer, has the live data, and other nodes hold read-only mirrors.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice

from msgspec.structs import replace

from consensus.log.feature_levels import GROWING_PROTECTION, WRITERS_STAY_UP
from consensus.model.alert import Alert, AlertKind
from consensus.model.cloud_machine import ZONE_LABEL
from consensus.model.container_value_parsers import normalize_capability
from consensus.model.namespace import strip_namespace
from consensus.model.node import ConditionKind, Node
from consensus.model.setting import read_settings_section
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.volume_copies import is_pooled
from consensus.model.volume_group import MIN_NODES_TO_FENCE, VolumeGroup, VolumePolicy
from consensus.model.volume_settings import VolumeSettings
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import Refusal, conflict, invalid, not_found
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed, list_live_copies
from consensus.queries.volumes.single_writer_rule import writes_to_remote_volume
from consensus.store import secondary_indexes
from consensus.store.state import State

SpecWithVolumes = tuple[WorkloadSpec, frozenset[str]]
"""The spec of a replica or job, paired with the local volumes that it mounts."""


def find_volume_group(state: State, volume: str) -> VolumeGroup | None:
    return state.volume_groups.get(state.group_by_volume.get(volume, ""))


def list_task_groups(state: State, task: Task) -> list[VolumeGroup]:
    """Return the groups of the task's volumes. There is more than one only until the leader has merged them."""
    if not state.volume_groups:
        return []
    ids = {state.group_by_volume.get(mount.name, "") for mount in state.resolve_task_spec(task).all_volume_mounts}
    return [state.volume_groups[each] for each in sorted(ids) if each]


def find_volume_blocking_start(state: State, task: Task) -> str:
    """Return a volume whose move prevents the task from being scheduled, or "" if there is none."""
    return next((group.volumes[0] for group in list_task_groups(state, task) if group.is_stopping), "")


def may_mount_volumes_on_node(state: State, task: Task, node_id: str) -> bool:
    """Return whether the task's volume groups allow it to start on the node.

    On any node other than their writer, it would start with empty volumes.
    """
    groups = list_task_groups(state, task)
    return not any(group.is_stopping or not (task.bound_to or group.writer == node_id) for group in groups)


def list_group_tasks(state: State, group: VolumeGroup) -> list[Task]:
    """Return the tasks that mount a volume of the group, sorted by id."""
    tasks = {task.id: task for name in group.volumes for task in state.list_tasks_mounting_volume(name)}
    return [tasks[task_id] for task_id in sorted(tasks)]


def list_writer_addresses(state: State, group: VolumeGroup) -> tuple[str, ...]:
    """Return the IPv4 and IPv6 addresses of the group's replicas on its writer."""
    tasks = (task for task in list_group_tasks(state, group) if task.node_id == group.writer)
    return tuple(address for task in tasks for address in task.addresses if address)


def list_placed_group_tasks(state: State, group: VolumeGroup) -> list[Task]:
    """Return the tasks whose containers may use the group's volumes, now or after a restart."""
    placed = (each for each in list_group_tasks(state, group) if each.node_id is not None)
    return [each for each in placed if not each.is_finished_job_attempt and not state.is_permanently_finished(each)]


def find_initializing_replica(state: State, group: VolumeGroup) -> Task | None:
    """Return a replica that may still be initializing its data, and so delays a move of the group, or None.

    A move for a node shutdown does not wait, because the shutdown would stop the replica anyway.
    """
    if group.handover is not None and (group.handover.reason == "shutdown" or group.is_stopping):
        return None
    return next(filter(state.is_task_initializing_data, list_placed_group_tasks(state, group)), None)


def describe_initializing(task: Task) -> str:
    return f"{task.name} has never been ready and may be initializing its data"


def find_replication_policy(state: State, volume: str) -> VolumePolicy:
    """Return the volume's replication policy.

    A local volume without its own policy uses the cluster's default until it gets data.
    """
    policy = state.volume_policies.get(volume)
    if policy is not None:
        return policy
    row = state.volumes.get(volume)
    if row is None or (row.type == "local" and row.node_id is None):
        return make_default_policy(state, volume)
    return VolumePolicy(volume=volume, auto_copies=_is_single_copy_default_provisional(state))


def make_default_policy(state: State, volume: str) -> VolumePolicy:
    settings = read_settings_section(state.settings, VolumeSettings)
    return VolumePolicy(
        volume=volume,
        copies=settings.copies,
        pooled=settings.pooled,
        max_loss_s=settings.max_loss_s,
        auto_copies=_is_single_copy_default_provisional(state),
    )


def _is_single_copy_default_provisional(state: State) -> bool:
    """Return whether the default of a single copy is only provisional, rather than a user's choice.

    In a cluster that is large enough for failover, a single copy counts as the user's choice, since the user could have
    asked for more copies.
    """
    is_unset = state.feature_level >= GROWING_PROTECTION and "volumes.copies" not in state.settings
    return is_unset and not has_pools_for_failover(state)


def has_pools_for_failover(state: State) -> bool:
    usable = (report for report in state.storage_pools.values() if not report.problem)
    return len(list(islice(usable, MIN_NODES_TO_FENCE))) == MIN_NODES_TO_FENCE


def may_add_mirror(state: State, volumes: Collection[str]) -> bool:
    """Return whether these volumes can get a mirror automatically, without a restart or overriding a user's choice."""
    policies = [state.volume_policies.get(name) for name in volumes]
    is_wanted = all(policy is not None and policy.awaits_replica for policy in policies)
    return is_wanted and all(is_in_pool(state, name) and name not in state.group_by_volume for name in volumes)


def awaits_pool_move(state: State, volume: str) -> bool:
    """Return whether the volume's data is moving, or about to move, into the storage pool, which restarts its apps."""
    group, row = find_volume_group(state, volume), state.volumes.get(volume)
    if group is not None and group.handover is not None:
        return group.handover.reason == "pool"
    node = None if row is None else state.nodes.get(row.node_id or "")
    if node is None or not node.schedulable or not can_have_pool(state, node.id) or is_in_pool(state, volume):
        return False
    copy = find_live_copy(state, volume, node.id)
    if copy is None or copy.status != "present" or not belongs_in_pool(state, volume):
        return False
    if group is not None:
        return group.setback is None and not has_lost_writer(state, group)
    # Volumes that have separate data on each node get no group.
    return all(len(list_live_copies(state, name)) <= 1 for name in find_comounted_volumes(state, volume))


def merge_policies(state: State, volumes: Collection[str]) -> VolumePolicy:
    """Return the combined policy of volumes that are mounted together: the most copies and the least allowed loss.

    The result's `volume` is the first volume with that many copies, and names the group in messages.
    """
    policies = [find_replication_policy(state, name) for name in sorted(volumes)]
    first = max(policies, key=lambda policy: policy.copies)
    copied = [policy for policy in policies if policy.copies > 1] or [first]
    is_manual = any(policy.failover == "manual" for policy in copied)
    return replace(
        first,
        max_loss_s=min(each.max_loss_s for each in copied),
        failover="manual" if is_manual else "auto",
        # Per-replica volumes get their policy without being validated against the cluster's default `max_loss`.
        sync_interval_s=min(min(each.sync_interval_s, each.max_sync_interval_s) for each in copied),
    )


def get_desired_copy_count(state: State, volume: str) -> int:
    """Return the desired number of copies of the volume, which other volumes in its group may raise."""
    group = find_volume_group(state, volume)
    return merge_policies(state, [volume] if group is None else group.volumes).copies


def find_zone(node: Node) -> str:
    """Return the node's zone; "" if it has none."""
    labels = node.all_labels
    return labels.get(ZONE_LABEL) or labels.get("topology.kubernetes.io/zone") or labels.get("zone", "")


def can_have_pool(state: State, node_id: str) -> bool:
    report = state.storage_pools.get(node_id)
    return report is not None and not report.problem


def count_pool_capable_nodes(state: State, namespace: str) -> int:
    """Return how many of the nodes available to a namespace can have a storage pool."""
    tenant = state.find_required_tenant_label(namespace)
    return sum(can_have_pool(state, node.id) and node.is_dedicated_to_tenant(tenant) for node in state.nodes.values())


def make_database_policy(state: State, volume: str, hosts: int) -> VolumePolicy:
    """Return the default replication policy for a database's volume.

    `hosts` is the number of nodes available to its namespace that can have a storage pool.
    """
    policy = make_default_policy(state, volume)
    copies = max(policy.copies, 1 + (hosts >= MIN_NODES_TO_FENCE))
    return replace(policy, pooled=True, copies=copies, auto_copies=state.feature_level >= GROWING_PROTECTION)


def find_missing_database_policy(state: State, key: str, volume: Volume, hosts: int) -> VolumePolicy | None:
    """Return the policy that a database's data volume gets when the database is created or updated, if any.

    `volume` need not be stored under `key` yet. See `make_database_policy` for `hosts`.
    """
    if not hosts or volume.type != "local" or volume.snapshot or key in state.volume_policies:
        return None
    return make_database_policy(state, key, hosts)


def belongs_in_pool(state: State, volume: str) -> bool:
    """Return whether new data for the volume should go into the storage pool, on nodes that can have one."""
    if find_replication_policy(state, volume).needs_storage_pool:
        return True
    if not state.get_indexed_keys(secondary_indexes.COPYING_POLICIES, ""):
        return False
    return merge_policies(state, find_comounted_volumes(state, volume)).copies > 1


def is_in_pool(state: State, volume: str) -> bool:
    """Return whether the volume's data is in the pool of its node."""
    row = state.volumes.get(volume)
    copy = None if row is None else find_live_copy(state, volume, row.node_id)
    return copy is not None and is_pooled(copy.engine_name)


def has_lost_writer(state: State, group: VolumeGroup) -> bool:
    """Return whether the group's writer is out of service or is missing the data of a volume."""
    copies = (find_live_copy(state, name, group.writer) for name in group.keys)
    return bool(explain_writer_outage(state, group)) or any(copy is None or copy.status == "missing" for copy in copies)


def explain_writer_outage(state: State, group: VolumeGroup) -> str:
    """Return why the writer is out of service, as a phrase such as "is down", or "" if it is in service."""
    if is_node_lost_or_removed(state, group.writer):
        return "is down"
    node, pool = state.nodes[group.writer], state.storage_pools.get(group.writer)
    if pool is not None and pool.has_failed and any(is_in_pool(state, name) for name in group.keys):
        return "has lost its storage pool"
    # Containers may outlive their engine, so the writer keeps its lease unless a copy can take over.
    has_successor = group.fence == "armed" and bool(list_intact_mirrors(state, group))
    lacks_engine = node.evacuated and node.condition(ConditionKind.ENGINE_UNAVAILABLE) is not None
    if lacks_engine and has_successor and state.feature_level >= WRITERS_STAY_UP:
        return "has lost its container engine"
    return ""


def has_damaged_data_on_node(state: State, volumes: Iterable[str], node_id: str) -> bool:
    """Return whether the node has found unreadable files in its live data or mirror of any of `volumes`."""
    pool = state.storage_pools.get(node_id)
    return pool is not None and pool.damage is not None and not pool.damage.volumes.keys().isdisjoint(volumes)


def list_intact_mirrors(state: State, group: VolumeGroup) -> list[str]:
    """Return the reachable mirrors that are complete, and not known to be damaged."""
    complete = (mirror.node_id for mirror in group.mirrors if mirror.current)
    return [
        each
        for each in complete
        if not is_node_lost_or_removed(state, each) and not has_damaged_data_on_node(state, group.keys, each)
    ]


def list_promotable_nodes(state: State, group: VolumeGroup) -> list[str]:
    """Return all nodes that may hold replicated data of the group: mirrors, and former mirrors not yet cleaned up."""
    keys = set(group.keys.values())
    former = (order.node_id for order in state.mirror_discards.values() if order.key in keys)
    return sorted({*group.mirror_ids, *former} - {group.writer})


def explain_unfenceable_replica(spec: WorkloadSpec) -> str:
    """Return why a replica cannot be fenced, as a phrase such as "has the host's network", or "" if it can be."""
    if spec.network_mode == "host":
        return "has the host's network"
    for _, container in spec.containers:
        if container.privileged or not {"ALL", "NET_ADMIN"}.isdisjoint(map(normalize_capability, container.cap_add)):
            return "may change the rules of its network"
    return ""


def explain_conflicting_per_node_data(state: State, volumes: Iterable[str], node_ids: Collection[str]) -> str:
    """Return an error if a volume has separate data on one of the nodes, which a move would replace, otherwise ""."""
    for name in sorted(volumes):
        home = state.volumes[name].node_id
        if any(node_id != home and find_live_copy(state, name, node_id) for node_id in node_ids):
            return f"each node of a global app has other data in volume {strip_namespace(name)}"
    return ""


def explain_apps_awaiting_node(state: State, tasks: Iterable[Task]) -> str:
    """Return a message if an app of `tasks` must wait indefinitely for its lost node, otherwise "".

    `keep_lost`, which all StatefulSets have, is not a reason to wait, because the fence (a lease that the kernel
    enforces) cuts off the old replica. Writing to a network file system is a reason, because the fence does not stop
    the node's own NFS or SMB client.
    """
    names = (
        task.app
        for task in tasks
        if task.app in state.apps
        and not task.has_completed
        and writes_to_remote_volume(state, state.apps[task.app], task)
    )
    name = min(names, default="")
    return name and f"app {strip_namespace(name)} also writes to a volume on a server, which the fence does not stop"


def find_mass_node_loss_alert(state: State) -> Alert | None:
    """Return the alert about a mass loss of nodes, or None.

    While it is raised, tasks and volume writers are not failed over.
    """
    return next(iter(state.list_alerts(AlertKind.MASS_NODE_LOSS)), None)


def explain_failover_blocker(state: State, group: VolumeGroup, wall_s: float) -> str:
    """Return why the group does not fail over automatically at Unix time `wall_s`, or "" if it may."""
    if not explain_writer_outage(state, group):
        return "the node is up, and its data may reappear"
    if group.fence != "armed":
        return f"it does not fail over automatically ({group.unfenced or 'the writer had not confirmed its fence'})"
    if spread := explain_conflicting_per_node_data(state, group.volumes, group.mirror_ids):
        return spread
    if find_mass_node_loss_alert(state) is not None:
        return "many nodes were lost at once"
    node = state.nodes.get(group.writer)
    for task in list_group_tasks(state, group):
        app = state.apps.get(task.app)
        if node is None or app is None or task.node_id != node.id or task.has_completed:
            continue
        if reason := explain_apps_awaiting_node(state, [task]):
            return reason
        if wall_s - node.status_since_s < app.spec.reschedule_after_s:
            return f"app {strip_namespace(app.name)} waits for its reschedule_after"
    return ""


def predict_failover_problem(state: State, group: VolumeGroup) -> str:
    """Return why the group's lost writer will not be replaced, or "" if a mirror may take over.

    This works even before the leader has recorded the failover.
    """
    failover, node = group.failover, state.nodes.get(group.writer)
    if failover is not None and (failover.ordered or failover.problem):
        return failover.problem
    # Queries have no clock, so use the latest times that the state has recorded for the loss.
    wall_s = max(0.0 if node is None else node.status_since_s, 0.0 if failover is None else failover.since_s)
    return explain_failover_blocker(state, group, wall_s)


def find_promotable_group(state: State, volume: str, node_id: str) -> VolumeGroup | Refusal:
    """Return the volume's group if a user may promote its copy on `node_id`, otherwise a refusal.

    An empty `node_id` means any copy.
    """
    name = strip_namespace(volume)
    if volume not in state.volumes:
        return not_found("volume", volume)
    group = find_volume_group(state, volume)
    if group is None or not group.mirrors:
        return conflict(f"volume {volume!r} has no copy on another node")
    if not has_lost_writer(state, group):
        return conflict(
            f"node {group.writer} is not lost, and has the data of volume {name!r}:"
            f" `hivemind volume move {name} NODE -n {group.namespace}` moves it without loss"
        )
    if node_id and node_id not in group.mirror_ids:
        return invalid(f"node: expected one with a copy ({', '.join(group.mirror_ids)}), got {node_id[:70]!r}")
    return group


def list_orphaned_lag_alerts(state: State) -> list[Alert]:
    """Return the replication lag alerts that no writer will resolve, sorted by id.

    Their subjects are the `live_copy_id` of the group's first volume and the mirror's node.
    """

    def is_watched(alert: Alert) -> bool:
        volume, _, node_id = alert.subject.partition("@")
        group = find_volume_group(state, volume)
        if group is None or group.volumes[0] != volume or node_id not in group.mirror_ids:
            return False
        return not is_node_lost_or_removed(state, node_id) and not has_lost_writer(state, group)

    late = (alert for alert in state.list_alerts(AlertKind.COPY_LATE) if alert.kind is not None)
    return sorted((alert for alert in late if not is_watched(alert)), key=lambda alert: alert.id)


def list_connected_volume_sets(
    state: State, volumes: Iterable[str], further: Iterable[SpecWithVolumes] = ()
) -> list[SpecWithVolumes]:
    """Return the sets of jointly mounted volumes that share a volume with `volumes`, directly or transitively.

    The sets of all replicas and jobs are searched, and also the additional sets in `further`.
    """
    unread: dict[str, list[SpecWithVolumes]] = defaultdict(list)
    found: list[SpecWithVolumes] = []
    owners: set[str] = set()
    coming, seen = set(volumes), set[str]()
    new = list(further)
    while coming:
        seen |= coming
        for owner in find_mounting_workloads(state, coming) - owners:
            owners.add(owner)
            new += _list_owner_volume_sets(state, owner)
        for mounted in new:
            for name in mounted[1]:
                unread[name].append(mounted)
        reached = [mounted for name in coming for mounted in unread.pop(name, ())]
        found += reached
        new, coming = [], {name for _, names in reached for name in names} - seen
    return list({id(mounted): mounted for mounted in found}.values())


def find_mounting_workloads(state: State, volumes: Collection[str]) -> set[str]:
    """Return a superset of the apps and jobs, including deleted ones, that mount any of `volumes`."""
    return {
        *state.find_rows_mounting("apps", volumes),
        *state.find_rows_mounting("jobs", volumes),
        *(owner for owner, _ in state.find_rows_mounting("specs", volumes)),
        *state.find(secondary_indexes.APP_VOLUMES_BY_VOLUME, *volumes),
        *(task.app for task in state.list_tasks_claiming_volumes(volumes)),
    }


def _list_owner_volume_sets(state: State, owner: str) -> Iterator[SpecWithVolumes]:
    app, job, anonymous = state.apps.get(owner), state.jobs.get(owner), state.app_volumes.get(owner)
    if app is not None and (anonymous is not None or app.spec.all_volume_mounts):
        for slot in range(1, max(1, app.spec.replicas if app.spec.has_per_replica_volumes else 1) + 1):
            yield pair_with_local_volumes(state, app.spec.resolve_for_replica(slot))
        for key, each in () if anonymous is None else anonymous.slots.items():
            spec = app.spec.resolve_for_replica(int(key) if key.isdigit() else 1)
            yield pair_with_local_volumes(state, spec, (mount.volume for mount in each.used))
    if job is not None and job.spec.all_volume_mounts:
        yield pair_with_local_volumes(state, job.spec)
    # Tasks of other revisions, and hook tasks, may mount different volumes than their owner's current spec.
    for task_id in state.task_ids_by_app.get(owner, ()):
        task = state.tasks[task_id]
        if not task.is_finished_job_attempt and state.specs[owner, task.revision].all_volume_mounts:
            yield pair_with_local_volumes(state, state.resolve_task_spec(task))


def pair_with_local_volumes(state: State, spec: WorkloadSpec, further: Iterable[str] = ()) -> SpecWithVolumes:
    names = (*(mount.name for mount in spec.all_volume_mounts), *further)
    return spec, frozenset(name for name in names if name in state.volumes and state.volumes[name].type == "local")


def map_comounted_volumes(mounted: Iterable[SpecWithVolumes]) -> Mapping[str, frozenset[str]]:
    """Map each volume to the set of volumes mounted together with it, directly or transitively, including itself."""
    found: dict[str, frozenset[str]] = {}
    for _, names in mounted:
        if names and not names <= found.get(min(names), frozenset()):
            joined = names.union(*(found.get(name, ()) for name in names))
            found.update(dict.fromkeys(joined, joined))
    return found


def find_comounted_volumes(state: State, volume: str) -> frozenset[str]:
    return map_comounted_volumes(list_connected_volume_sets(state, [volume])).get(volume, frozenset({volume}))


def list_volumes_with_data_on(state: State, volumes: Iterable[str], node_id: str) -> list[str]:
    """Return the `volumes` that have or had their data on the node. Only these belong to the node's groups."""
    at_home = (name for name in sorted(volumes) if state.volumes[name].node_id == node_id)
    return [name for name in at_home if (copy := find_live_copy(state, name, node_id)) and copy.status != "new"]
