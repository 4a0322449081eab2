"""A task's scheduling requirements, called its demand: resources, affinities, ports, volumes and so on.

Tasks with equal demands are placed in the same way, whichever app they belong to.
"""

from collections.abc import Collection
from itertools import chain

from msgspec import Struct
from msgspec.structs import replace

from consensus.log.feature_levels import GUARDED_PLACEMENT
from consensus.model.app_spec import AppSpec
from consensus.model.devices import DeviceRequest
from consensus.model.namespace import strip_namespace
from consensus.model.node import HostPort
from consensus.model.process_engine_support import list_unsupported_fields
from consensus.model.workload import Toleration
from consensus.queries.network.isolation_needs import describe_isolation_bypass, describe_required_isolation
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import can_have_pool
from consensus.store.state import State


class NetworkRestriction(Struct, frozen=True):
    """A network restriction on a task, which keeps it off nodes that lack the overlay network to enforce it.

    Attributes:
        name: a description of the restriction, for messages.
        namespace: the task's namespace. A node without the overlay may still run the task if its label lists this
            namespace. "" if no such exception is possible.
        bypass: the app setting that would bypass the restriction even with the overlay, or "".
    """

    name: str
    namespace: str
    bypass: str = ""


def find_network_restriction(state: State, owner: str, spec: AppSpec) -> NetworkRestriction | None:
    """Return the network restriction that limits where the tasks of `owner` with `spec` may run, if any.

    The result is used as `TaskRequirements.guard`.
    """
    name = describe_required_isolation(state, owner, spec)
    namespace = spec.namespace if state.feature_level >= GUARDED_PLACEMENT else ""
    return NetworkRestriction(name, namespace, describe_isolation_bypass(state, spec)) if name else None


class StoragePoolRequirement(Struct, frozen=True):
    """The requirement that a new volume be created in a storage pool.

    `problems` lists the nodes that cannot provide a pool, as (node id, reason).
    """

    volume: str
    problems: tuple[tuple[str, str], ...]


def find_pool_requirement(
    state: State, volumes: Collection[str], coming: Collection[str] = ()
) -> StoragePoolRequirement | None:
    """Return the storage pool requirement (`TaskRequirements.pool`) of a task that mounts `volumes`, if any.

    `coming` lists the task's volumes that do not exist yet and will be created in a pool. A node that already has the
    data is never rejected, and a pool that only the cluster-wide default policy asks for never excludes a node.
    """
    policies = (state.volume_policies.get(name) for name in sorted(volumes))
    new = [
        each.volume
        for each in policies
        if each and each.needs_storage_pool and state.volumes[each.volume].node_id is None
    ]
    for name in (*new, *coming):
        problems = tuple(
            (
                node_id,
                report.problem
                if (report := state.storage_pools.get(node_id))
                else "it has not reported its resources yet",
            )
            for node_id in sorted(state.nodes)
            if not can_have_pool(state, node_id) and find_live_copy(state, name, node_id) is None
        )
        if problems:
            return StoragePoolRequirement(strip_namespace(name), problems)
    return None


class TaskRequirements(Struct, frozen=True):
    """The scheduling requirements and preferences of a task.

    Attributes:
        cpu: requested cores.
        cpu_limit: the CPU limit in cores. For this field and `memory_limit_bytes`, 0 means no limit.
        node_affinity: the node affinity expression, as the user wrote it.
        volumes: the named local volumes that the task mounts.
        service_affinity: the service affinity expression, as the user wrote it.
        spread: the node label over whose values the app's replicas are spread.
        architectures: the CPU architectures that all of the task's images support; the node must run one of them. Empty
            if unknown.
        host_ports: those of the task's published ports that a program outside Hivemind occupies on some node.
        host_paths: the host paths that the task mounts; `volume_paths`: the host paths of its volumes.
        path_homes: the (host path, node) of each path whose recorded home pins the task.
        unchecked_paths: the host paths without a home that some node, which may have their files, has yet to check.
        foreign_volume: an existing volume that has the name of the replica's own volume, but was not created for the
            app.
        bound_ports: the ports that the task itself binds on its node.
        devices: the GPUs and CDI devices that its containers request.
        process_lacks: the task's settings that the process engine (which runs plain processes instead of containers)
            does not support.
        tenant: the tenant that the node must belong to, from `State.find_required_tenant_label`.
        guard: the network restriction that a node without the overlay network would not enforce; None if the task may
            run on such a node.
        restricted: whether networks, its tenant or a policy restrict the task's traffic, so that broken firewall rules
            would expose it.
        confined_to: the namespace that must be listed in a node's trust label if the node uses the process engine; ""
            if no label is required.
        pool: the storage pool requirement; None if no node is excluded for lacking a pool.
    """

    cpu: float = 0.0
    memory_bytes: int = 0
    cpu_limit: float = 0.0
    memory_limit_bytes: int = 0
    node_affinity: str = ""
    volumes: frozenset[str] = frozenset()
    service_affinity: str = ""
    spread: str = ""
    tolerations: tuple[Toleration, ...] = ()
    architectures: tuple[str, ...] = ()
    host_ports: frozenset[HostPort] = frozenset()
    foreign_volume: str = ""
    host_paths: frozenset[str] = frozenset()
    volume_paths: frozenset[str] = frozenset()
    path_homes: tuple[tuple[str, str], ...] = ()
    unchecked_paths: frozenset[str] = frozenset()
    bound_ports: frozenset[HostPort] = frozenset()
    process_lacks: tuple[str, ...] = ()
    tenant: str | None = None
    guard: NetworkRestriction | None = None
    restricted: bool = False
    confined_to: str = ""
    devices: tuple[DeviceRequest, ...] = ()
    pool: StoragePoolRequirement | None = None

    def assume_unchecked_paths_exist(self) -> TaskRequirements:
        """Return a copy that assumes a host path exists on nodes that have not checked for it yet.

        Nodes only check the paths of apps that already exist.
        """
        if not (self.host_paths or self.unchecked_paths):
            return self
        none = frozenset[str]()
        return replace(self, host_paths=none, unchecked_paths=none, volume_paths=self.host_paths | self.volume_paths)

    @classmethod
    def from_spec(
        cls,
        spec: AppSpec,
        local_volumes: frozenset[str],
        *,
        architecture: str = "",
        taken_ports: frozenset[HostPort] = frozenset(),
        tenant: str | None = None,
        guard: NetworkRestriction | None = None,
        restricted: bool = False,
        confined: bool = False,
    ) -> TaskRequirements:
        """Build the demand of a task with `spec`.

        Args:
            architecture: the image's CPU architecture as reported by a node that could not run it, or "". It overrides
                the registry's data.
            taken_ports: the ports that another program occupies on any node. Only these ports can exclude a node.
        """
        resources = spec.total_replica_resources
        return cls(
            cpu=resources.cpu,
            memory_bytes=resources.memory_bytes,
            cpu_limit=resources.cpu_limit or 0.0,
            memory_limit_bytes=resources.memory_limit_bytes or 0,
            node_affinity=spec.node_affinity or "",
            volumes=frozenset(mount.name for mount in spec.all_volume_mounts) & local_volumes,
            service_affinity=spec.service_affinity or "",
            spread=spec.spread or "",
            tolerations=tuple(spec.tolerations),
            architectures=(architecture,) if architecture else _find_common_architectures(spec),
            host_paths=spec.host_paths,
            host_ports=spec.host_ports & taken_ports if taken_ports else taken_ports,
            bound_ports=spec.bound_ports,
            devices=spec.device_requests,
            process_lacks=list_unsupported_fields(spec),
            tenant=tenant,
            guard=guard,
            restricted=restricted,
            confined_to=spec.namespace if confined else "",
        )


def _find_common_architectures(spec: AppSpec) -> tuple[str, ...]:
    """Return the main image's architectures that the side containers' images also support.

    If there are none, return all of the main image's architectures; the node then reports the mismatch.
    """
    known = [side.image_architectures for side in spec.side_containers if side.image_architectures]
    common = [name for name in spec.image_architectures if all(name in names for names in known)]
    return tuple(common or spec.image_architectures)


def taken_ports(state: State) -> frozenset[HostPort]:
    """Return the published ports that another program occupies on at least one node."""
    return frozenset(chain.from_iterable(node.taken_ports for node in state.nodes.values() if node.taken_ports))
