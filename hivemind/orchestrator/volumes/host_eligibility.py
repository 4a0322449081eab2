"""Node eligibility for replicated volumes: which nodes may store a volume group, and which can run its apps."""

from collections.abc import Collection, Iterable, Sequence
from typing import cast

from consensus.model.affinity import AffinityTerm, parse_affinity
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.setting import read_settings_section
from consensus.model.workload import WorkloadSpec
from consensus.queries.network.isolation_needs import needs_isolation
from consensus.queries.security.process_engine_confinement import is_kept_off_process_engine
from consensus.queries.volumes.architecture_warnings import has_different_architecture, is_used_by_postgres
from consensus.queries.volumes.volume_groups import can_have_pool, explain_conflicting_per_node_data
from consensus.store.state import State
from hivemind.orchestrator.scheduler.capacity import CandidateNode, ReservedResourcesCache, to_millicores
from hivemind.orchestrator.scheduler.filters import (
    Filter,
    HasFreeCpu,
    HasFreeMemory,
    HasNoUntoleratedTaint,
    MatchesNodeAffinity,
    MatchesTenant,
    RejectAllForInvalidAffinity,
    SupportsImageArchitecture,
    make_static_filters,
)
from hivemind.orchestrator.scheduler.task_requirements import TaskRequirements, find_network_restriction, taken_ports

_DATA_FILTERS = (
    HasNoUntoleratedTaint,
    MatchesTenant,
    SupportsImageArchitecture,
    MatchesNodeAffinity,
    RejectAllForInvalidAffinity,
)
"""Scheduler filters that also apply to an app's data.

They express permanent constraints, such as the country in which the app must run.
"""


class VolumeHostEvaluator:
    """Evaluates nodes as hosts for one volume group. `specs` are the apps and jobs that mount `volumes`."""

    def __init__(
        self, state: State, volumes: Collection[str], specs: Iterable[WorkloadSpec], reserved: ReservedResourcesCache
    ) -> None:
        self._state = state
        self._volumes = volumes
        self._reserved = reserved
        self._settings = read_settings_section(state.settings, SchedulerSettings)
        self._tenant = state.find_required_tenant_label(state.volumes[min(volumes)].namespace)
        by_owner: dict[str, AppSpec] = {}
        for spec in specs:
            by_owner.setdefault(spec.name, spec.task_spec if isinstance(spec, JobSpec) else cast(AppSpec, spec))
        self._specs = [state.apply_tenant_defaults(by_owner[name]) for name in sorted(by_owner)]
        self._filters = [_list_scheduler_filters(state, spec) for spec in self._specs]

    def rank_architecture_mismatch(self, node_id: str) -> tuple[bool, bool]:
        """Return a sort key that penalizes nodes whose CPU architecture differs from the writer's.

        The first element is true if the architecture differs and the group holds a database. The second is true
        whenever it differs.
        """
        differs = has_different_architecture(self._state, self._state.volumes[min(self._volumes)].node_id, node_id)
        return differs and is_used_by_postgres(self._state, self._volumes, self._specs), differs

    def may_store_data(self, node: Node) -> bool:
        """Return whether the node is allowed to store the group's data, regardless of the node's current status."""
        if not can_have_pool(self._state, node.id) or not node.is_dedicated_to_tenant(self._tenant):
            return False
        candidate = self._make_candidate(node)
        return all(
            rule.accepts_node(candidate) for rules in self._filters for rule in rules if isinstance(rule, _DATA_FILTERS)
        )

    def explain_why_group_cannot_move(self) -> str:
        """Return why the group is pinned to its current writer regardless of capacity, or "" if it can move."""
        state = self._state
        if name := next((spec.name for spec in self._specs if spec.is_global), ""):
            return f"{strip_namespace(name)} is a global app, so each node has data of its own"
        directories = [self._explain_host_path_dependency(spec) for spec in self._specs if spec.name in state.apps]
        return explain_conflicting_per_node_data(state, self._volumes, state.nodes) or min(directories, default="")

    def _explain_host_path_dependency(self, spec: AppSpec) -> str:
        """Return a message naming a host-path volume on the writer that the app needs, or "" if there is none."""
        writer = self._state.volumes[min(self._volumes)].node_id
        for mount in spec.all_volume_mounts:
            volume = self._state.volumes.get(mount.name)
            if volume is not None and volume.type == "hostpath" and volume.node_id == writer:
                return f"volume {strip_namespace(volume.name)} is a directory of node {writer}"
        return ""

    def explain_why_apps_cannot_start(self, node: Node) -> str:
        """Return why the group's apps could not start on the node now, or "" if they could."""
        if tie := self.explain_why_group_cannot_move():
            return tie
        if not node.is_dedicated_to_tenant(self._tenant):
            return f"node {node.id} is not available to the volume's tenant"
        candidate = self._make_candidate(node)
        for spec, rules in zip(self._specs, self._filters, strict=True):
            app = self._state.apps.get(spec.name)
            if app is None or not spec.replicas:
                rules = [rule for rule in rules if isinstance(rule, _DATA_FILTERS)]
            else:
                resources = spec.total_replica_resources
                rules = [*rules, HasFreeCpu(resources.cpu), HasFreeMemory(resources.memory_bytes)]
            if reason := self._explain_rejection(candidate, spec, rules):
                return f"{strip_namespace(spec.name)} cannot run on node {node.id}: {reason}"
            for _ in range(
                0 if app is None else min(spec.replicas, 1) if spec.has_per_replica_volumes else spec.replicas
            ):
                candidate.reserve_task(
                    to_millicores(spec.total_replica_resources.cpu), spec.total_replica_resources.memory_bytes
                )
        return ""

    def _explain_rejection(self, candidate: CandidateNode, spec: AppSpec, rules: Sequence[Filter]) -> str:
        for mount in spec.all_volume_mounts:
            volume = self._state.volumes.get(mount.name)
            if volume is not None and volume.type == "hostpath" and volume.node_id not in (None, candidate.node.id):
                return f"its volume {strip_namespace(volume.name)} is a directory of node {volume.node_id}"
        return next(
            (rule.describe_rejection(1).removeprefix("1 ") for rule in rules if not rule.accepts_node(candidate)), ""
        )

    def _make_candidate(self, node: Node) -> CandidateNode:
        return CandidateNode(node, self._reserved.get_node_reservations(self._state, node.id), self._settings)


def _list_scheduler_filters(state: State, spec: AppSpec) -> list[Filter]:
    demand = TaskRequirements.from_spec(
        spec,
        frozenset(),
        taken_ports=taken_ports(state),
        tenant=state.find_required_tenant_label(spec.namespace),
        guard=find_network_restriction(state, spec.name, spec),
        restricted=needs_isolation(state, spec.name, spec),
        confined=is_kept_off_process_engine(state, spec.name),
    )
    terms: Sequence[AffinityTerm] | str
    try:
        terms = parse_affinity(demand.node_affinity)
    except ValueError as error:
        terms = str(error)
    return make_static_filters(demand, terms)
