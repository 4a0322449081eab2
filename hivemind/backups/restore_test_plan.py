"""Decides how much of a stack a restore test can run without affecting other workloads."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.adapt.clone_isolation import is_shared, list_host_access_fields
from api.restores.cloning import rewrite_contents_for_clone
from consensus.apply.draft import Draft
from consensus.log.entry import CommandId
from consensus.model.app_spec import AppSpec
from consensus.model.clone import Clone
from consensus.model.namespace import qualify_name
from consensus.model.sizes_and_durations import format_size
from consensus.model.stack_backup_contents import StackContents
from consensus.store.state import State
from hivemind.orchestrator.placing.dry_run import simulate_replica_placement
from runtime.node.disks import DiskSpace
from runtime.node.resource_sample import NodeResourceSample

MEMORY_RESERVE_BYTES = 128 << 20
"""The minimum available memory. A test is stopped if one of its nodes has less."""
_HEADROOM = 1.5
"""The safety factor for memory and disk estimates.

Programs need more memory while they start, and a loaded dump is larger than its text.
"""


class NoRoom(Exception):
    """No node has enough disk space to restore even the data."""


class ResourceNeeds(Struct, frozen=True):
    """The resources that a restore test needs.

    `memory_bytes` is the memory that a replica uses in production, where known, keyed by app name without the
    namespace.
    """

    disk_bytes: int
    memory_bytes: Mapping[str, int]


def plan_restore_test(
    state: State, clone: Clone, saved: StackContents, needs: ResourceNeeds, vitals: Mapping[str, NodeResourceSample]
) -> tuple[StackContents, str]:
    """Return the stack contents that a restore test restores, and why its apps cannot start ("" if they can).

    If the apps cannot start, the contents have only the data. Raises NoRoom if not even the data fits. The test is
    restricted to nodes whose measured free capacity fits the whole stack, because the scheduler itself considers only
    reservations, not actual usage.
    """
    tenant, disk_bytes = state.find_required_tenant_label(clone.source), int(needs.disk_bytes * _HEADROOM)
    nodes = {
        node.id: load
        for node in state.nodes.values()
        if node.schedulable and node.is_dedicated_to_tenant(tenant) and (load := vitals.get(node.id)) is not None
        if DiskSpace(load.disk_total_bytes, load.disk_available_bytes - disk_bytes).free_to_minimum_ratio >= 1
    }
    if not nodes:
        raise NoRoom(f"no node has {format_size(disk_bytes)} of disk space to spare")
    contents = rewrite_contents_for_clone(saved, clone.namespace)[0]
    roomiest = max(sorted(nodes), key=lambda node_id: nodes[node_id].disk_available_bytes)
    volumes = {
        name: replace(each, node_id=roomiest) if each.is_bound else each for name, each in contents.volumes.items()
    }
    contents, apps = (
        replace(contents, volumes=volumes),
        list(map(_scale_to_one_replica_if_safe, contents.apps.values())),
    )
    memory_bytes = 2 * MEMORY_RESERVE_BYTES + sum(_estimate_memory_bytes(spec, needs) for spec in apps)
    # Not even the label `hivemind.unguarded` lets a test run without isolation.
    isolating = sorted(filter(state.filters_packets, nodes))
    fitting = [node_id for node_id in isolating if nodes[node_id].memory_available_bytes >= memory_bytes]
    apps = [_restrict_to_nodes(spec, fitting) for spec in apps]
    if not apps:
        obstacle = ""
    elif not isolating:
        obstacle = "no node has the overlay network that isolates a test"
    elif not fitting:
        obstacle = f"no node has {format_size(memory_bytes)} of memory available"
    else:
        obstacle = _explain_host_dependency(saved) or _explain_unschedulable(state, clone, apps)
    if obstacle:
        return replace(contents, apps={}, jobs={}, services={}), obstacle
    return replace(contents, apps={spec.name: spec for spec in apps}), ""


def _scale_to_one_replica_if_safe(spec: AppSpec) -> AppSpec:
    """Scale an app down to one replica, unless its replicas have their own data or form a cluster."""
    needs_all = spec.has_per_replica_volumes or spec.stable_names
    return replace(spec, autoscale=None, replicas=spec.replicas if needs_all else min(spec.replicas, 1))


def _estimate_memory_bytes(spec: AppSpec, needs: ResourceNeeds) -> int:
    declared = spec.total_replica_resources
    used = needs.memory_bytes.get(
        spec.name, declared.memory_limit_bytes or declared.memory_bytes or MEMORY_RESERVE_BYTES
    )
    return int(used * _HEADROOM) * spec.replicas


def _restrict_to_nodes(spec: AppSpec, node_ids: list[str]) -> AppSpec:
    terms = (spec.node_affinity, f"node.id in ({', '.join(node_ids)})")
    return replace(spec, node_affinity=", ".join(filter(None, terms)))


def _explain_host_dependency(saved: StackContents) -> str:
    for name, spec in saved.apps.items():
        if fields := list_host_access_fields(spec):
            return f"{name} needs access to its node ({', '.join(fields)})"
        for volume in filter(None, (saved.volumes.get(mount.name) for mount in spec.all_volume_mounts)):
            if is_shared(volume):
                return f"{name} needs the {volume.type} volume {volume.name}"
    return ""


def _explain_unschedulable(state: State, clone: Clone, apps: list[AppSpec]) -> str:
    draft = Draft(state, index=0, time_s=0.0, command_id=CommandId("dry-run", 1))
    draft.put(clone)
    for spec in apps:
        demand = AppSpec(
            name=spec.name,
            namespace=spec.namespace,
            image=spec.image,
            command=spec.command,
            args=spec.args,
            image_architectures=spec.image_architectures,
            replicas=spec.replicas,
            resources=spec.total_replica_resources,
            node_affinity=spec.node_affinity,
            tolerations=spec.tolerations,
        )
        if not all(each.node_id for each in simulate_replica_placement(draft, demand)):
            tasks = draft.state.list_app_tasks(qualify_name(spec.namespace, spec.name))
            return f"{spec.name}: {next(task.placement_message for task in tasks if task.node_id is None)}"
    return ""
