"""Scheduler filters: each one rejects the nodes that cannot run a task, and describes the reason.

`explain_no_node_fits` combines the reasons into the status message of a pending task, "no node fits: …".
"""

from collections.abc import Sequence
from typing import Protocol

from consensus.model.affinity import AffinityTerm, make_affinity_labels
from consensus.model.devices import DeviceRequest, choose_devices, describe_device_needs
from consensus.model.host_access import TRUST_LABEL, accepts_namespace_users
from consensus.model.mounts import normalize_path
from consensus.model.node import TENANT_LABEL, ConditionKind, HostPort, NodeStatus, format_node_ids
from consensus.model.process_engine_support import PROCESS
from consensus.model.sizes_and_durations import format_size
from consensus.model.workload import Toleration, has_untolerated_taint
from consensus.queries.network.isolation_needs import UNGUARDED_LABEL, allows_unisolated_workloads
from consensus.queries.volumes.host_path_homes import suggest_path_move
from hivemind.orchestrator.scheduler.capacity import CandidateNode, to_millicores
from hivemind.orchestrator.scheduler.task_requirements import (
    NetworkRestriction,
    StoragePoolRequirement,
    TaskRequirements,
)

_BLOCKING_TAINT_EFFECTS = ("NoSchedule", "NoExecute")


class Filter(Protocol):
    def accepts_node(self, candidate: CandidateNode) -> bool:
        """Return whether the node passes this filter."""
        ...

    def describe_rejection(self, count: int) -> str:
        """Describe why this filter rejected `count` nodes, for example ``2 draining``.

        A node is counted only for the first filter that rejects it.
        """
        ...


class IsReady:
    """Rejects nodes that are restarting, lost or still joining."""

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return candidate.node.status is NodeStatus.READY

    def describe_rejection(self, count: int) -> str:
        return f"{count} not ready"


class NotDraining:
    def accepts_node(self, candidate: CandidateNode) -> bool:
        return not candidate.node.draining

    def describe_rejection(self, count: int) -> str:
        return f"{count} draining"


class NotInMaintenance:
    def accepts_node(self, candidate: CandidateNode) -> bool:
        return not candidate.node.maintenance

    def describe_rejection(self, count: int) -> str:
        return f"{count} in maintenance"


class HasNoBlockingCondition:
    """Rejects nodes that report a condition that prevents the task from running, such as a full disk."""

    def __init__(self, kind: ConditionKind) -> None:
        self._kind = kind

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return not candidate.node.conditions or candidate.node.condition(self._kind) is None

    def describe_rejection(self, count: int) -> str:
        return f"{count} with condition {self._kind}"


class HasNoUntoleratedTaint:
    """Rejects nodes with a NoSchedule or NoExecute taint that the task does not tolerate."""

    def __init__(self, tolerations: Sequence[Toleration] = ()) -> None:
        self._tolerations = tolerations

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return not candidate.node.taints or not has_untolerated_taint(
            candidate.node.taints, self._tolerations, _BLOCKING_TAINT_EFFECTS
        )

    def describe_rejection(self, count: int) -> str:
        return f"{count} tainted"


class MatchesTenant:
    """Rejects nodes dedicated to other tenants, and all shared nodes if the task's tenant has dedicated nodes."""

    def __init__(self, tenant: str) -> None:
        self._tenant = tenant

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return candidate.node.is_dedicated_to_tenant(self._tenant)

    def describe_rejection(self, count: int) -> str:
        return f"{count} without the label {TENANT_LABEL}={self._tenant}" if self._tenant else f"{count} of a tenant"


class EnforcesNetworkRestriction:
    """Rejects nodes without the overlay network, which could not enforce the task's network restrictions."""

    def __init__(self, guard: NetworkRestriction) -> None:
        self._guard = guard

    def accepts_node(self, candidate: CandidateNode) -> bool:
        node, namespace = candidate.node, self._guard.namespace
        is_enforced = node.filters_packets and not self._guard.bypass
        return is_enforced or (bool(namespace) and allows_unisolated_workloads(node, namespace))

    def describe_rejection(self, count: int) -> str:
        if self._guard.bypass:
            return f"{count} where {self._guard.bypass} would bypass {self._guard.name}"
        return f"{count} without the overlay that {self._guard.name} needs"

    def format_placement_hint(self, node_ids: Sequence[str]) -> str:
        """Return a hint that names the rejected nodes and says how to get the task placed."""
        namespace = self._guard.namespace
        label = f", or run it unguarded by adding {namespace} to the label {UNGUARDED_LABEL}" if namespace else ""
        remedy = f"remove {self._guard.bypass}" if self._guard.bypass else "turn the overlay on"
        return f"{format_node_ids(node_ids)}: {remedy}{label}"


class MatchesNodeAffinity:
    def __init__(self, terms: Sequence[AffinityTerm], text: str) -> None:
        self._terms = terms
        self._text = text

    def accepts_node(self, candidate: CandidateNode) -> bool:
        labels = make_affinity_labels(candidate.node)
        return all(term.holds(labels) for term in self._terms)

    def describe_rejection(self, count: int) -> str:
        return f"{count} not matching {self._text!r}"


class RejectAllForInvalidAffinity:
    """Rejects all nodes because the task's node affinity cannot be parsed.

    Guessing what it means could place the task where it must not run.
    """

    def __init__(self, problem: str) -> None:
        self._problem = problem

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return False

    def describe_rejection(self, count: int) -> str:
        return f"{count} not matching: {self._problem}"


class FitsResourceLimits:
    """Rejects nodes with less total CPU or memory than the task's limits: the app is sized for larger nodes."""

    def __init__(self, cpu_limit: float, memory_limit_bytes: int) -> None:
        self._cpu_limit = cpu_limit
        self._memory_limit_bytes = memory_limit_bytes

    def accepts_node(self, candidate: CandidateNode) -> bool:
        facts = candidate.node.facts
        return self._cpu_limit <= facts.cpu_cores and self._memory_limit_bytes <= facts.memory_bytes

    def describe_rejection(self, count: int) -> str:
        limits = [f"{self._cpu_limit:g} cores"] if self._cpu_limit else []
        limits += [format_size(self._memory_limit_bytes)] if self._memory_limit_bytes else []
        return f"{count} smaller than the limit of {' and '.join(limits)}"


class SupportsImageArchitecture:
    """Rejects nodes that run none of the architectures that the image is built for."""

    def __init__(self, architectures: Sequence[str]) -> None:
        self._architectures = architectures

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return any(candidate.node.facts.runs(architecture) for architecture in self._architectures)

    def describe_rejection(self, count: int) -> str:
        return f"{count} of another architecture than the image's ({', '.join(self._architectures)})"


class PublishedPortsAreFree:
    """Rejects nodes where another program occupies one of `ports`, which the task publishes."""

    def __init__(self, ports: frozenset[HostPort]) -> None:
        self._ports = ports

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return not candidate.node.taken_ports or not self._ports.intersection(candidate.node.taken_ports)

    def describe_rejection(self, count: int) -> str:
        ports = ", ".join(str(port) for port in sorted(self._ports))
        return f"{count} where another program has host port {ports}"


class HostNetworkPortsAreFree:
    """Rejects nodes where another replica that uses host networking has bound one of `ports`."""

    def __init__(self, ports: frozenset[HostPort]) -> None:
        self._ports = ports

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return self._ports.isdisjoint(candidate.bound_ports)

    def describe_rejection(self, count: int) -> str:
        return f"{count} where another replica has port {', '.join(str(port) for port in sorted(self._ports))}"


class HasDevices:
    """Rejects nodes that lack the requested GPUs or CDI devices, counting devices in use as available."""

    def __init__(self, needs: Sequence[DeviceRequest]) -> None:
        self._needs = needs

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return choose_devices(self._needs, candidate.node.devices, frozenset()) is not None

    def describe_rejection(self, count: int) -> str:
        return f"{count} without {describe_device_needs(self._needs)} (`hivemind help gpus`)"


class HasFreeDevices(HasDevices):
    """Rejects nodes where the requested devices are allocated to other replicas."""

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return choose_devices(self._needs, candidate.node.devices, candidate.held_devices) is not None

    def describe_rejection(self, count: int) -> str:
        return f"{count} where other replicas have the devices (need {describe_device_needs(self._needs)})"


class EngineSupportsSettings:
    """Rejects nodes that use the process engine, which runs plain processes instead of containers.

    `lacking` lists the task's settings that this engine does not support.
    """

    def __init__(self, lacking: Sequence[str]) -> None:
        self._lacking = lacking

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return candidate.node.facts.engine != PROCESS

    def describe_rejection(self, count: int) -> str:
        return f"{count} with the process engine, which has no {' and no '.join(self._lacking)}"


class ProcessEngineTrustsNamespace:
    """Rejects nodes with the process engine on which the users of `namespace` may not run commands."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return accepts_namespace_users(candidate.node, self._namespace)

    def describe_rejection(self, count: int) -> str:
        return f"{count} with the process engine and without {self._namespace} in the label {TRUST_LABEL}"


class HasVolumeData:
    """Rejects nodes that do not have the data of the task's local volumes.

    `pinned` maps each volume to the nodes that have its data.
    """

    def __init__(self, pinned: dict[str, frozenset[str]]) -> None:
        self._pinned = pinned

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return all(candidate.node.id in nodes for nodes in self._pinned.values())

    def describe_rejection(self, count: int) -> str:
        places = ", ".join(f"{name} on {'/'.join(sorted(nodes)[:3])}" for name, nodes in sorted(self._pinned.items()))
        return f"{count} without the data of volume {places}"


class HasStoragePool:
    """Rejects nodes that cannot provide the storage pool that a new volume requires."""

    def __init__(self, need: StoragePoolRequirement) -> None:
        self._volume = need.volume
        self._problems = dict(need.problems)

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return candidate.node.id not in self._problems

    def describe_rejection(self, count: int) -> str:
        return f"{count} without the storage pool that volume {self._volume} needs"

    def format_placement_hint(self, node_ids: Sequence[str]) -> str:
        """Return a hint with the first rejected node's reason, naming all nodes that have the same reason."""
        problem = self._problems[node_ids[0]]
        return f"{format_node_ids([each for each in node_ids if self._problems[each] == problem])}: {problem}"


class HasHostPaths:
    """Rejects nodes that lack a host path that the task mounts.

    Args:
        paths: paths that a node must have confirmed. Nodes that have not checked them yet are also rejected; they check
            within milliseconds.
        of_volumes: the paths of volumes. Nodes that have not checked them yet are accepted.
    """

    def __init__(self, paths: frozenset[str], of_volumes: frozenset[str]) -> None:
        self._paths = paths
        self._of_volumes = of_volumes

    def accepts_node(self, candidate: CandidateNode) -> bool:
        node = candidate.node
        return all(node.has_host_path(path, unless_known=False) for path in self._paths) and all(
            node.has_host_path(path, unless_known=True) for path in self._of_volumes
        )

    def describe_rejection(self, count: int) -> str:
        return f"{count} without {' or '.join(sorted(self._paths | self._of_volumes))}"


class IsHomeOfHostPaths:
    """Rejects nodes other than the recorded home of the task's host paths. `homes` lists (path, node id)."""

    def __init__(self, homes: Sequence[tuple[str, str]]) -> None:
        self._homes = homes

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return all(candidate.node.id == node_id for _, node_id in self._homes)

    def describe_rejection(self, count: int) -> str:
        places = " and ".join(f"{path} on {node_id}" for path, node_id in self._homes[:5])
        paths = [path for path, _ in self._homes]
        return f"{count} without the files of host path {places} (to move, {suggest_path_move(*paths)})"


class HasFilesInHostPaths:
    """Rejects nodes that have no files in `paths`, or have not checked, while another node may yet report files."""

    def __init__(self, paths: frozenset[str]) -> None:
        self._paths = paths

    def accepts_node(self, candidate: CandidateNode) -> bool:
        node = candidate.node
        return all(
            node.has_host_path(path, unless_known=False) and node.find_path_kind(normalize_path(path)) != "empty"
            for path in self._paths
        )

    def describe_rejection(self, count: int) -> str:
        paths = " or ".join(sorted(self._paths))
        return f"{count} without files in {paths}, which not all nodes have checked yet (a file there ends the wait)"


class RejectAllForVolumeNameConflict:
    """Rejects all nodes because the replica's volume name is taken by a volume not created for its app."""

    def __init__(self, volume: str) -> None:
        self._volume = volume

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return False

    def describe_rejection(self, count: int) -> str:
        return f"{count} because volume {self._volume!r} exists and was not created for this app"


class HasFreeCpu:
    def __init__(self, cpu: float) -> None:
        self._cpu = cpu
        self._millis = to_millicores(cpu)

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return candidate.cpu_millis + self._millis <= candidate.cpu_millis_max or not self._millis

    def describe_rejection(self, count: int) -> str:
        return f"{count} {_choose_lack_or_lacks(count)} cpu (need {self._cpu:g} cores)"


class HasFreeMemory:
    def __init__(self, memory_bytes: int) -> None:
        self._bytes = memory_bytes

    def accepts_node(self, candidate: CandidateNode) -> bool:
        return candidate.memory_bytes + self._bytes <= candidate.memory_bytes_max or not self._bytes

    def describe_rejection(self, count: int) -> str:
        return f"{count} {_choose_lack_or_lacks(count)} memory (need {format_size(self._bytes)})"


def _choose_lack_or_lacks(count: int) -> str:
    return "lacks" if count == 1 else "lack"


def make_static_filters(demand: TaskRequirements, terms: Sequence[AffinityTerm] | str) -> list[Filter]:
    """Return the filters whose results do not change while a batch of tasks is placed.

    `terms` is the parsed node affinity, or the error message if it cannot be parsed.
    """
    filters: list[Filter] = [IsHomeOfHostPaths(demand.path_homes)] if demand.path_homes else []
    filters += [IsReady(), NotDraining(), NotInMaintenance()]
    filters += [HasNoBlockingCondition(kind) for kind in ConditionKind if kind.blocks_container_starts]
    filters.append(HasNoUntoleratedTaint(demand.tolerations))
    if demand.tenant is not None:
        filters.append(MatchesTenant(demand.tenant))
    if demand.guard is not None:
        filters.append(EnforcesNetworkRestriction(demand.guard))
    if demand.restricted:
        filters.append(HasNoBlockingCondition(ConditionKind.NO_ISOLATION))
    if demand.cpu_limit or demand.memory_limit_bytes:
        filters.append(FitsResourceLimits(demand.cpu_limit, demand.memory_limit_bytes))
    if demand.host_paths or demand.volume_paths:
        filters.append(HasHostPaths(demand.host_paths, demand.volume_paths))
    if demand.unchecked_paths:
        filters.append(HasFilesInHostPaths(demand.unchecked_paths))
    if demand.foreign_volume:
        filters.append(RejectAllForVolumeNameConflict(demand.foreign_volume))
    if demand.pool is not None:
        filters.append(HasStoragePool(demand.pool))
    if demand.host_ports:
        filters.append(PublishedPortsAreFree(demand.host_ports))
    if demand.process_lacks:
        filters.append(EngineSupportsSettings(demand.process_lacks))
    if demand.devices:
        filters.append(HasDevices(demand.devices))
    if demand.confined_to:
        filters.append(ProcessEngineTrustsNamespace(demand.confined_to))
    if demand.architectures:
        filters.append(SupportsImageArchitecture(demand.architectures))
    if isinstance(terms, str):
        filters.append(RejectAllForInvalidAffinity(terms))
    elif terms:
        filters.append(MatchesNodeAffinity(terms, demand.node_affinity))
    return filters


def explain_no_node_fits(candidates: Sequence[CandidateNode], filters: Sequence[Filter]) -> str:
    """Return the message that explains why no node can run a task.

    For example: ``no node fits: 2 nodes lack memory (need 4 GiB), 1 in maintenance``.
    """
    reasons = list_rejection_reasons(candidates, filters)
    if not reasons:
        return "no node fits: there is none"
    first = reasons[0].split(" ", 1)
    noun = "node" if first[0] == "1" else "nodes"
    return f"no node fits: {first[0]} {noun} {first[1]}" + "".join(f", {reason}" for reason in reasons[1:])


def list_rejection_reasons(candidates: Sequence[CandidateNode], filters: Sequence[Filter]) -> list[str]:
    """Return the rejection reasons, ordered by the number of nodes affected, highest first.

    A node is counted only for the first filter that rejects it.
    """
    members = [candidate for candidate in candidates if candidate.node.status is not NodeStatus.LEFT]
    rejected: dict[int, list[str]] = {}
    for candidate in members:
        if (i := _find_rejecting_filter(candidate, filters)) is not None:
            rejected.setdefault(i, []).append(candidate.node.id)
    return [_format_reason(filters[i], rejected[i]) for i in sorted(rejected, key=lambda i: (-len(rejected[i]), i))]


def _format_reason(rule: Filter, node_ids: Sequence[str]) -> str:
    reason = rule.describe_rejection(len(node_ids))
    return (
        f"{reason} ({rule.format_placement_hint(node_ids)})"
        if isinstance(rule, EnforcesNetworkRestriction | HasStoragePool)
        else reason
    )


def _find_rejecting_filter(candidate: CandidateNode, filters: Sequence[Filter]) -> int | None:
    """Return the index of the first filter that rejects the node, or None."""
    return next((i for i, rule in enumerate(filters) if not rule.accepts_node(candidate)), None)
