"""Plans the groups of replicated volumes: their members, their mirrors, and whether they need fencing.

Volumes that are mounted together form a group, which is replicated from its writer node to mirrors on other nodes.
Invariant: a mirror is removed only when the remaining mirrors are fully synced and their nodes are up, and never while
the writer is lost.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence

from msgspec import Struct, field

from consensus.commands import AnyCommand, ArrangeGroups
from consensus.commands.volume_group import GroupPlan
from consensus.model.alert import AlertKind
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.setting import read_settings_section
from consensus.model.volume_group import MIN_NODES_TO_FENCE, Mirror, VolumeGroup, VolumePolicy
from consensus.model.volume_settings import VolumeSettings
from consensus.model.workload import WorkloadSpec
from consensus.queries.volumes.copy_records import is_member, is_node_lost_or_removed
from consensus.queries.volumes.volume_groups import (
    belongs_in_pool,
    can_have_pool,
    explain_unfenceable_replica,
    find_volume_group,
    find_zone,
    has_damaged_data_on_node,
    has_lost_writer,
    is_in_pool,
    list_connected_volume_sets,
    list_volumes_with_data_on,
    map_comounted_volumes,
    merge_policies,
)
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.volumes import handovers
from hivemind.orchestrator.volumes.durable_response_alerts import has_single_reachable_copy
from hivemind.orchestrator.volumes.host_eligibility import VolumeHostEvaluator
from runtime.supervision.error_boundary import catch_and_report

_MAX_LISTED_VOLUMES = 5


class VolumeGroupsPlan(Struct, kw_only=True):
    """The commands that the leader should propose for volume groups, and the shortages to alert on.

    Attributes:
        shortages: why a group has fewer copies than desired, keyed by the name of a volume that represents the group. A
            single entry covers all groups of a namespace whose mirrors are down.
        due_at_s: when to plan again even if nothing changes, in Unix seconds.
    """

    commands: list[AnyCommand] = field(default_factory=list)
    shortages: dict[str, str] = field(default_factory=dict)
    due_at_s: float = math.inf


def select_plan_inputs(state: State) -> dict[str, object]:
    """Return the state tables that planning depends on, by name."""
    own = "volume_policies", "volume_groups", "storage_pools"
    if not state.volume_policies and not state.volume_groups:
        return state.select_fields(*own)
    data = "volumes", "live_copies", "app_volumes", "task_volumes"
    return state.select_fields(*own, *data, "apps", "jobs", "task_ids_by_app", "nodes", "settings", "tenants")


class CoMountedVolumesCache:
    """A cache, for one `State`, of which volumes are mounted together and by which apps and jobs."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._reserved = ReservedResourcesCache()
        self._companions: dict[str, Collection[str]] = {}
        self._specs: dict[str, list[WorkloadSpec]] = {}

    def _cache_co_mounts(self, volume: str) -> None:
        """Cache the volumes that are mounted together with `volume`, and the specs that mount any of them."""
        if volume in self._specs:
            return
        mounted = list_connected_volume_sets(self._state, [volume])
        self._companions.update(map_comounted_volumes(mounted))
        self._specs[volume] = []
        for spec, names in mounted:
            for name in names:
                self._specs.setdefault(name, []).append(spec)

    def get_co_mounted_volumes(self, volume: str) -> Collection[str]:
        self._cache_co_mounts(volume)
        return self._companions.get(volume, [volume])

    def list_group_volumes(self, volume: str) -> tuple[str, ...]:
        """Return the volumes that belong in one group with `volume`, or () while `volume` has no data."""
        node_id = self._state.volumes[volume].node_id
        names = (
            []
            if node_id is None
            else list_volumes_with_data_on(self._state, self.get_co_mounted_volumes(volume), node_id)
        )
        return tuple(names) if volume in names else ()

    def list_specs_mounting(self, volumes: Iterable[str]) -> list[WorkloadSpec]:
        specs = []
        for name in volumes:
            self._cache_co_mounts(name)
            specs += self._specs[name]
        return specs

    def make_host_evaluator(self, volumes: Sequence[str]) -> VolumeHostEvaluator:
        return VolumeHostEvaluator(self._state, volumes, self.list_specs_mounting(volumes), self._reserved)


def plan_volume_groups(state: State, wall_s: float) -> VolumeGroupsPlan:
    """Plan the groups of all volumes that have a policy or a group.

    An error while planning one volume skips only that volume's group.
    """
    if not state.volume_groups and not any(policy.needs_storage_pool for policy in state.volume_policies.values()):
        return VolumeGroupsPlan()
    planner = _VolumeGroupPlanner(state, wall_s)
    asking = (name for name, policy in state.volume_policies.items() if policy.needs_storage_pool)
    for name in sorted({*asking, *state.group_by_volume}):
        with catch_and_report(f"volume {name}"):
            planner.plan_group_of_volume(name)
            planner.plan_co_mounted_volumes(name)
    planner.merge_mirror_outage_alerts()
    return planner.plan


class _VolumeGroupPlanner:
    def __init__(self, state: State, wall_s: float) -> None:
        self._state = state
        self._wall_s = wall_s
        self._layout = CoMountedVolumesCache(state)
        self._replace_after_s = read_settings_section(state.settings, VolumeSettings).replace_after_s
        self._load = Counter(node_id for group in state.volume_groups.values() for node_id in group.mirror_ids)
        self._seen: set[str] = set()
        self._outages: defaultdict[str, dict[str, list[str]]] = defaultdict(dict)
        """The mirrors that are down, by namespace and then by the name of a volume that represents the group."""
        self.plan = VolumeGroupsPlan()

    def plan_co_mounted_volumes(self, volume: str) -> None:
        """If `volume` has no data yet, plan the volumes that are mounted together with it.

        The first container to mount an empty volume waits until that container's other volumes are in the storage pool.
        """
        if not self._layout.list_group_volumes(volume):
            for name in sorted(self._layout.get_co_mounted_volumes(volume)):
                self.plan_group_of_volume(name)

    def plan_group_of_volume(self, volume: str) -> None:
        if volume in self._seen:
            return
        sets, before = self._collect_related_groups(volume)
        if not sets:
            return
        state, writer = self._state, str(self._state.volumes[volume].node_id)
        if is_node_lost_or_removed(state, writer) or any(
            group.failover or has_lost_writer(state, group) for group in before
        ):
            return
        if moving := next((group for group in before if group.handover is not None), None):
            # Leave the group unchanged until the move ends, unless the move would separate an app's volumes.
            is_whole = all(set(names) <= moving.keys.keys() for names in sets) and len(before) == 1
            hosts = self._layout.make_host_evaluator(moving.volumes)
            if cancel := handovers.plan_handover_cancellation(state, moving, hosts, is_whole=is_whole):
                self.plan.commands.append(cancel)
                return
            sets = [tuple(moving.volumes)]
        plans = [plan for names in sets if (plan := self._plan_group(names, writer, before)) is not None]
        if sorted(plans, key=_get_volumes) != sorted(map(_to_group_plan, before), key=_get_volumes):
            replaced = {group.id: group.epoch for group in before}
            self.plan.commands.append(ArrangeGroups(writer, replaced, tuple(plans)))
            return
        for group in before:
            hosts = self._layout.make_host_evaluator(group.volumes)
            command, due_at_s = handovers.plan_handover_start(state, group, hosts, self._wall_s)
            self.plan.commands += filter(None, (command, handovers.plan_failover_capacity_report(state, group, hosts)))
            self.plan.due_at_s = min(self.plan.due_at_s, due_at_s)

    def _collect_related_groups(self, volume: str) -> tuple[list[tuple[str, ...]], list[VolumeGroup]]:
        """Return the desired volume sets and the existing groups that must be replanned together with `volume`."""
        sets: set[tuple[str, ...]] = set()
        groups: dict[str, VolumeGroup] = {}
        waiting = [volume]
        while waiting:
            name = waiting.pop()
            if name in self._seen:
                continue
            self._seen.add(name)
            if together := self._layout.list_group_volumes(name):
                sets.add(together)
                waiting += together
            if (group := find_volume_group(self._state, name)) is not None:
                groups[group.id] = group
                waiting += group.keys
        return sorted(sets), [groups[key] for key in sorted(groups)]

    def _plan_group(self, volumes: tuple[str, ...], writer: str, before: Sequence[VolumeGroup]) -> GroupPlan | None:
        """Return the plan for volumes that are mounted together; None if they need no group."""
        state, policy = self._state, merge_policies(self._state, volumes)
        former = [group for group in before if not group.keys.keys().isdisjoint(volumes)]
        handover = next((group.handover for group in former if group.handover), None)
        outside = [name for name in volumes if not is_in_pool(state, name)]
        to_adopt = outside if policy.copies > 1 else [name for name in outside if belongs_in_pool(state, name)]
        obstacle = self._explain_replication_blocker(volumes, writer, needs_move=bool(to_adopt))
        if obstacle and (policy.copies > 1 or to_adopt):
            self._record_missing_copies(policy, obstacle)
        elif policy.awaits_replica and policy.growth_problem:
            self._record_missing_automatic_mirror(policy)
        if obstacle and not former:
            return None
        hosts = self._layout.make_host_evaluator(volumes)
        mirrors = self._choose_mirrors(writer, policy.copies - 1, former, hosts)
        if handover is not None and handover.to not in (writer, *mirrors):
            mirrors.append(handover.to)
        if not obstacle:
            self._check_for_missing_copies(policy, mirrors, former)
        if not mirrors and handover is None and (obstacle or not to_adopt) and not self._has_recent_failed_move(former):
            return None
        return GroupPlan(
            volumes, tuple(sorted(mirrors)), self._explain_why_fencing_is_off(policy, volumes, mirrors, hosts)
        )

    def _has_recent_failed_move(self, former: Sequence[VolumeGroup]) -> bool:
        """Return whether a move failed so recently that a waiting client may still want to read the reason."""
        until_s = max((group.setback.at_s + handovers.RETRY_S for group in former if group.setback), default=0.0)
        if until_s > self._wall_s:
            self.plan.due_at_s = min(self.plan.due_at_s, until_s)
        return until_s > self._wall_s

    def _explain_replication_blocker(self, volumes: Sequence[str], writer: str, *, needs_move: bool) -> str:
        places = {
            name: len(self._state.get_indexed_keys(secondary_indexes.LIVE_COPIES_BY_VOLUME, name)) for name in volumes
        }
        if shared := next((name for name in volumes if places[name] > 1), None):
            return f"each node of a global app has its own data in volume {strip_namespace(shared)}"
        if needs_move and not can_have_pool(self._state, writer):
            report = self._state.storage_pools.get(writer)
            return f"its node {writer} cannot have a storage pool ({report.problem if report else 'not reported'})"
        return ""

    # -- mirrors

    def _choose_mirrors(
        self, writer: str, wanted: int, former: Sequence[VolumeGroup], hosts: VolumeHostEvaluator
    ) -> list[str]:
        nodes = self._state.nodes
        present = sorted({node_id for group in former for node_id in group.mirror_ids if node_id in nodes})
        # When groups are merged, a mirror counts as current only if it is current in all of them.
        current = {each for each in present if all(Mirror(each, current=True) in group.mirrors for group in former)}
        current -= {
            each for each in present for group in former if has_damaged_data_on_node(self._state, group.keys, each)
        }
        chosen: list[str] = []

        def rank(node: Node) -> tuple[object, ...]:
            zone = find_zone(node)
            neighbours = sum(find_zone(nodes[each]) == zone for each in (writer, *chosen))
            is_up = node.status is NodeStatus.READY
            harms_database, is_foreign = hosts.rank_architecture_mismatch(node.id)
            is_new, is_unfit = node.id not in current, bool(hosts.explain_why_apps_cannot_start(node))
            return harms_database, neighbours, not is_up, is_new, is_unfit, is_foreign, self._load[node.id]

        staying = [
            nodes[each] for each in present if self._may_keep_mirror(nodes[each]) and hosts.may_store_data(nodes[each])
        ]
        while staying and len(chosen) < wanted:
            staying.remove(best := min(staying, key=rank))
            chosen.append(best.id)
        others = (nodes[each] for each in sorted(nodes) if each not in (writer, *present))
        free = (
            [node for node in others if node.schedulable and hosts.may_store_data(node)] if len(chosen) < wanted else []
        )
        while free and len(chosen) < wanted:
            free.remove(best := min(free, key=rank))
            chosen.append(best.id)
            self._load[best.id] += 1
        is_complete = len(chosen) == wanted and all(
            each in current and nodes[each].status is NodeStatus.READY for each in chosen
        )
        leaving = [] if is_complete else [each for each in present if is_member(self._state, each)]
        return list(dict.fromkeys((*chosen, *leaving)))

    def _may_keep_mirror(self, node: Node) -> bool:
        if node.status is NodeStatus.LOST:
            until_s = node.status_since_s + self._replace_after_s
            if until_s > self._wall_s:
                self.plan.due_at_s = min(self.plan.due_at_s, until_s)
            return until_s > self._wall_s
        return node.status is not NodeStatus.LEFT and not node.draining and not node.evacuated

    def _check_for_missing_copies(
        self, policy: VolumePolicy, mirrors: Sequence[str], former: Sequence[VolumeGroup]
    ) -> None:
        setback = next((group.setback for group in former if group.setback and group.setback.reason == "pool"), None)
        away = [each for each in mirrors if is_node_lost_or_removed(self._state, each)]
        if setback is not None:
            self._record_missing_copies(policy, f"it could not be moved into the storage pool ({setback.problem})")
        elif len(mirrors) - len(away) < policy.copies - 1:
            cause = "no other ready node supports a storage pool and can run its apps"
            self._record_missing_copies(policy, f"node {', '.join(away)} is down" if away else cause)
            if away:
                self._outages[self._state.volumes[policy.volume].namespace][policy.volume] = away

    def merge_mirror_outage_alerts(self) -> None:
        """Merge the shortages caused by unreachable mirrors into at most one per namespace."""
        for namespace, down in self._outages.items():
            names, has_other_alert = sorted(down), has_single_reachable_copy(self._state, namespace)
            if len(names) == 1 and not has_other_alert:
                continue
            for name in names:
                del self.plan.shortages[name]
            if has_other_alert:
                continue
            # Keep the existing alert's subject. Groups fail over one by one, and a new subject would notify receivers
            # again.
            subject = max(names, key=lambda name: AlertKind.COPY_MISSING.get_lifecycle_id(name) in self._state.alerts)
            more = f" and {len(names) - _MAX_LISTED_VOLUMES} more" if names[_MAX_LISTED_VOLUMES:] else ""
            nodes = sorted({node_id for away in down.values() for node_id in away})
            self.plan.shortages[subject] = (
                f"volumes {', '.join(map(strip_namespace, names[:_MAX_LISTED_VOLUMES]))}{more} are missing a replica:"
                f" node {', '.join(nodes)} is down; see `hivemind volume ls -n {namespace}`"
            )

    def _record_missing_copies(self, policy: VolumePolicy, cause: str) -> None:
        volume = self._state.volumes[policy.volume]
        lack = f"has fewer than its {policy.copies} copies" if policy.copies > 1 else "is not in the storage pool"
        command = f"hivemind volume inspect {format_for_command(volume.name, volume.namespace)}"
        self.plan.shortages[volume.name] = f"volume {strip_namespace(volume.name)} {lack}: {cause}; see `{command}`"

    def _record_missing_automatic_mirror(self, policy: VolumePolicy) -> None:
        volume = self._state.volumes[policy.volume]
        update = f"hivemind volume update {format_for_command(volume.name, volume.namespace)} --copies"
        self.plan.shortages[volume.name] = (
            f"volume {strip_namespace(volume.name)} did not get a replica automatically: {policy.growth_problem};"
            f" `{update} 2` requests one anyway, and `{update} 1` keeps a single copy"
        )

    # -- fences

    def _explain_why_fencing_is_off(
        self, policy: VolumePolicy, volumes: Sequence[str], mirrors: Sequence[str], hosts: VolumeHostEvaluator
    ) -> str:
        state = self._state
        if policy.copies == 1 or not mirrors:
            return "it has no replica on another node"
        if policy.failover == "manual":
            return "its failover is set to manual"
        members = sum(node.status not in (NodeStatus.JOINING, NodeStatus.LEFT) for node in state.nodes.values())
        if members < MIN_NODES_TO_FENCE:
            return f"the cluster has fewer than {MIN_NODES_TO_FENCE} nodes"
        if tie := hosts.explain_why_group_cannot_move():
            return tie
        specs = self._layout.list_specs_mounting(volumes)
        return min(
            (f"{strip_namespace(spec.name)} {why}" for spec in specs if (why := explain_unfenceable_replica(spec))),
            default="",
        )


def _to_group_plan(group: VolumeGroup) -> GroupPlan:
    unfenced = group.unfenced if group.fence == "off" else ""
    return GroupPlan(tuple(group.volumes), tuple(sorted(group.mirror_ids)), unfenced)


def _get_volumes(plan: GroupPlan) -> tuple[str, ...]:
    return plan.volumes
