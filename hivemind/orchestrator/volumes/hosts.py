"""Node eligibility for replicated volumes: which nodes may store a volume group, and which can run its apps."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import cast

from consensus.model.affinity import AffinityTerm, parse_affinity
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.namespace import short
from consensus.model.node import Node
from consensus.model.scheduling import SchedulerSettings
from consensus.model.setting import read_settings_section
from consensus.model.workload import WorkloadSpec
from consensus.queries.network.isolation_needs import needs_isolation
from consensus.queries.security.confinement import is_confined
from consensus.queries.volumes.architectures import has_database, has_different_architecture
from consensus.queries.volumes.volume_groups import can_have_pool, explain_per_node_data
from consensus.store.state import State
from hivemind.orchestrator.scheduler.capacity import CandidateNode, ReservedCache, to_millicores
from hivemind.orchestrator.scheduler.demand import Demand, find_network_restriction, taken_ports
from hivemind.orchestrator.scheduler.filters import (
    Filter,
    HasCpu,
    HasMemory,
    MatchesAffinity,
    MatchesTenant,
    SupportsImageArchitecture,
    UnreadableAffinity,
    Untainted,
    make_static_filters,
)

_DATA_FILTERS = (Untainted, MatchesTenant, SupportsImageArchitecture, MatchesAffinity, UnreadableAffinity)
"""Scheduler filters that also apply to an app's data.

They express permanent constraints, such as the country in which the app must run.
"""


class HostEvaluator:
    """Evaluates nodes as hosts for one volume group. `specs` are the apps and jobs that mount `volumes`."""

    def __init__(
        self, state: State, volumes: Collection[str], specs: Iterable[WorkloadSpec], reserved: ReservedCache
    ) -> None:
        self._state = state
        self._volumes = volumes
        self._reserved = reserved
        self._settings = read_settings_section(state.settings, SchedulerSettings)
        self._tenant = state.find_required_tenant_label(state.volumes[min(volumes)].namespace)
        by_owner: dict[str, AppSpec] = {}
        for spec in specs:
            by_owner.setdefault(spec.name, spec.task_spec if isinstance(spec, JobSpec) else cast(AppSpec, spec))
        self._specs = [state.apply_defaults(by_owner[name]) for name in sorted(by_owner)]
        self._filters = [_list_filters(state, spec) for spec in self._specs]

    def rank_architecture(self, node_id: str) -> tuple[bool, bool]:
        """Return a sort key that penalizes nodes whose CPU architecture differs from the writer's.

        The first element is true if the architecture differs and the group holds a database. The second is true
        whenever it differs.
        """
        differs = has_different_architecture(self._state, self._state.volumes[min(self._volumes)].node_id, node_id)
        return differs and has_database(self._state, self._volumes, self._specs), differs

    def may_hold(self, node: Node) -> bool:
        """Return whether the node is allowed to store the group's data, regardless of the node's current status."""
        if not can_have_pool(self._state, node.id) or not node.belongs_to(self._tenant):
            return False
        candidate = self._make_candidate(node)
        return all(
            rule.check(candidate) for rules in self._filters for rule in rules if isinstance(rule, _DATA_FILTERS)
        )

    def explain_pinned(self) -> str:
        """Return why the group is pinned to its current writer regardless of capacity, or "" if it can move."""
        state = self._state
        if name := next((spec.name for spec in self._specs if spec.is_global), ""):
            return f"{short(name)} is a global app, so each node has data of its own"
        directories = [self._explain_host_path(spec) for spec in self._specs if spec.name in state.apps]
        return explain_per_node_data(state, self._volumes, state.nodes) or min(directories, default="")

    def _explain_host_path(self, spec: AppSpec) -> str:
        """Return a message naming a host-path volume on the writer that the app needs, or "" if there is none."""
        writer = self._state.volumes[min(self._volumes)].node_id
        for mount in spec.all_volumes:
            volume = self._state.volumes.get(mount.name)
            if volume is not None and volume.type == "hostpath" and volume.node_id == writer:
                return f"volume {short(volume.name)} is a directory of node {writer}"
        return ""

    def explain_unfit(self, node: Node) -> str:
        """Return why the group's apps could not start on the node now, or "" if they could."""
        if tie := self.explain_pinned():
            return tie
        if not node.belongs_to(self._tenant):
            return f"node {node.id} is not available to the volume's tenant"
        candidate = self._make_candidate(node)
        for spec, rules in zip(self._specs, self._filters, strict=True):
            app = self._state.apps.get(spec.name)
            if app is None or not spec.replicas:
                rules = [rule for rule in rules if isinstance(rule, _DATA_FILTERS)]
            else:
                resources = spec.all_resources
                rules = [*rules, HasCpu(resources.cpu), HasMemory(resources.memory_bytes)]
            if reason := self._explain_rejection(candidate, spec, rules):
                return f"{short(spec.name)} cannot run on node {node.id}: {reason}"
            for _ in range(
                0 if app is None else min(spec.replicas, 1) if spec.has_per_replica_volumes else spec.replicas
            ):
                candidate.take(to_millicores(spec.all_resources.cpu), spec.all_resources.memory_bytes)
        return ""

    def _explain_rejection(self, candidate: CandidateNode, spec: AppSpec, rules: Sequence[Filter]) -> str:
        for mount in spec.all_volumes:
            volume = self._state.volumes.get(mount.name)
            if volume is not None and volume.type == "hostpath" and volume.node_id not in (None, candidate.node.id):
                return f"its volume {short(volume.name)} is a directory of node {volume.node_id}"
        return next((rule.explain(1).removeprefix("1 ") for rule in rules if not rule.check(candidate)), "")

    def _make_candidate(self, node: Node) -> CandidateNode:
        return CandidateNode(node, self._reserved.of(self._state, node.id), self._settings)


def _list_filters(state: State, spec: AppSpec) -> list[Filter]:
    demand = Demand.of(
        spec,
        frozenset(),
        taken_ports=taken_ports(state),
        tenant=state.find_required_tenant_label(spec.namespace),
        guard=find_network_restriction(state, spec.name, spec),
        restricted=needs_isolation(state, spec.name, spec),
        confined=is_confined(state, spec.name),
    )
    terms: Sequence[AffinityTerm] | str
    try:
        terms = parse_affinity(demand.node_affinity)
    except ValueError as error:
        terms = str(error)
    return make_static_filters(demand, terms)
