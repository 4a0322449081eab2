"""The common part of the specs of apps and jobs: the container, and the nodes that it may run on."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from functools import cached_property
from itertools import chain
from typing import Annotated, Literal, Self

from msgspec import Meta, Struct, field
from msgspec.structs import replace

from consensus.model.affinity import parse_affinity
from consensus.model.container import env_problems, image_problems
from consensus.model.container_settings import ContainerSettings
from consensus.model.container_values import (
    host_address,
    host_name,
    resolver,
    resolver_option,
    search_domain,
    sysctl_scope,
    unreadable_items,
)
from consensus.model.data_mounts import data_problems
from consensus.model.devices import DeviceNeed, is_cdi_name
from consensus.model.image import Architectures, Digest, digest_problems, pinned
from consensus.model.isolation import Isolation, NetworkName, isolation
from consensus.model.mounts import BindMount, Id, VolumeMount, mount_paths, mount_problems, sharing_problems
from consensus.model.namespace import DEFAULT, Name, Reference, short
from consensus.model.node import Taint
from consensus.model.quantity import MOST_BYTES, Duration, duration_s, memory_bytes, unreadable
from consensus.model.resources import Resources, together
from consensus.model.side_container import SideContainer

_NO_PATHS: frozenset[str] = frozenset()
PortNumber = Annotated[int, Meta(ge=1, le=65535)]


class Toleration(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A node taint that the app tolerates.

    Attributes:
        key: the taint's key; by default any.
        operator: `Exists` ignores the value.
        value: the taint's value.
        effect: by default any.
    """

    key: str = ""
    operator: Literal["Equal", "Exists"] = "Equal"
    value: str = ""
    effect: Literal["NoSchedule", "PreferNoSchedule", "NoExecute"] | None = None

    def tolerates(self, taint: Taint) -> bool:
        if self.effect is not None and self.effect != taint.effect:
            return False
        if not self.key:
            return self.operator == "Exists"
        return self.key == taint.key and (self.operator == "Exists" or self.value == taint.value)


def intolerable(taints: Iterable[Taint], tolerations: Iterable[Toleration], effects: Container[str]) -> bool:
    """Whether one of `taints` with one of `effects` is not tolerated."""
    return any(
        taint.effect in effects and not any(toleration.tolerates(taint) for toleration in tolerations)
        for taint in taints
    )


class WorkloadSpec(
    ContainerSettings, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True, dict=True
):
    """The common fields of apps and jobs.

    Attributes:
        name: unique in its namespace; ``shop/db`` also sets the namespace.
        namespace: the namespace of the workload and everything that it references.
        image: such as ``nginx:1.27`` or ``ghcr.io/team/web``.
        image_digest: pins the image, as ``sha256:…``; by default read from the registry.
        image_architectures: restricts placement, as in ``amd64``; by default read from the registry.
        resolve_image: if false, each node resolves the tag independently.
        command, args: replace the image's entrypoint and its arguments. With `entrypoint`, both replace its arguments.
        resources: requests and limits.
        env: environment variables.
        labels: for filters, affinities and network policies.
        volumes: named volumes.
        node_affinity: a node label selector, such as ``zone in (a, b), disk != hdd``. ``node.id`` and ``node.arch`` are
            built in.
        tolerations: node taints that the replicas tolerate.
        spread: a node label, such as ``topology.zone``, over whose values replicas are spread first.
        service_affinity: prefer nodes with replicas that have these labels.
        priority_class: decides placement order and preemption.
        stop_signal: by default the image's, else ``SIGTERM``.
        stop_grace_period: how long a container may run after the stop signal.
        keep_lost: replicas must not run twice: they wait for a lost node, and stop before their successors start unless
            the update strategy overrides that. A fenced replica still fails over with its volumes.
        hostname: by default a generated one, which the only writer of a volume keeps.
        extra_hosts: additional ``/etc/hosts`` entries: name → address, or ``host-gateway`` for the node.
        dns: DNS servers that replace the cluster's service discovery.
        dns_search: additional search domains.
        dns_opt: resolver options, such as ``ndots:2``.
        sysctls: namespaced kernel parameters, such as ``net.core.somaxconn``.
        networks: limits incoming connections to containers that share a network, or have none and are in the same
            namespace. Published ports stay open.
        internal: blocks traffic that leaves the cluster.
        network_mode: ``host`` uses the node's network, and ``none`` only loopback.
        pid: ``host`` shares the node's PID namespace.
        ipc: ``host`` shares the node's IPC namespace.
        fs_group: a supplementary group that may write to the volumes and scratch directories.
        init_containers: run sequentially to completion before the other containers start.
        sidecars: start in this order before the main container, and stop after it.
        service_links: sets variables such as ``DB_SERVICE_HOST`` for the namespace's `virtual_services`, as in
            Kubernetes.
    """

    name: Reference
    namespace: Name = DEFAULT
    image: Annotated[str, Meta(min_length=1, max_length=512)]
    image_digest: Digest = ""
    image_architectures: Architectures = field(default_factory=list)
    resolve_image: bool = True
    command: list[str] | None = None
    args: list[str] | None = None
    resources: Resources = Resources()
    env: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    volumes: list[VolumeMount] = field(default_factory=list)
    node_affinity: str | None = None
    tolerations: list[Toleration] = field(default_factory=list)
    spread: Annotated[str, Meta(min_length=1, max_length=253)] | None = None
    service_affinity: str | None = None
    priority_class: str | None = None
    stop_signal: str | None = None
    stop_grace_period: Duration = "10s"
    keep_lost: bool = False
    hostname: Annotated[str, Meta(pattern=r"^[a-zA-Z0-9]([a-zA-Z0-9._-]{0,61}[a-zA-Z0-9])?$")] | None = None
    extra_hosts: dict[str, str] = field(default_factory=dict)
    dns: list[str] = field(default_factory=list)
    dns_search: list[str] = field(default_factory=list)
    dns_opt: list[str] = field(default_factory=list)
    sysctls: dict[str, str] = field(default_factory=dict)
    networks: list[NetworkName] = field(default_factory=list)
    internal: bool = False
    network_mode: Literal["host", "none"] | None = None
    pid: Literal["host"] | None = None
    ipc: Literal["host"] | None = None
    fs_group: Id | None = None
    init_containers: list[SideContainer] = field(default_factory=list)
    sidecars: list[SideContainer] = field(default_factory=list)
    service_links: bool = False

    @property
    def stop_grace_period_s(self) -> float:
        return duration_s(self.stop_grace_period)

    @property
    def isolation(self) -> Isolation | None:
        """Whom the replicas reach, and who reaches them; None if they have the network of their node, or none."""
        if self.network_mode is not None:
            return None
        return isolation(self.namespace, self.networks, internal=self.internal)

    @property
    def containers(self) -> list[tuple[str, WorkloadSpec | SideContainer]]:
        """All containers of a replica, each with the beginning of its field paths: "" for the main one."""
        return [
            ("", self),
            *((f"init_containers[{i}].", container) for i, container in enumerate(self.init_containers)),
            *((f"sidecars[{i}].", container) for i, container in enumerate(self.sidecars)),
        ]

    @property
    def host_paths(self) -> frozenset[str]:
        """The paths of its node that a replica mounts, without those of volumes."""
        if not (self.binds or self.init_containers or self.sidecars):
            return _NO_PATHS
        return frozenset(bind.host_path for _, container in self.containers for bind in container.binds)

    @property
    def device_needs(self) -> tuple[DeviceNeed, ...]:
        """The GPUs and CDI devices that the containers of a replica ask for."""
        if not (self.gpus or self.devices or self.init_containers or self.sidecars):
            return ()
        needs = (
            DeviceNeed(
                container=container.name if prefix else "",
                names=tuple(filter(is_cdi_name, container.devices)),
                gpus=container.gpus or 0,
                vendor=container.gpu_vendor,
                is_init=prefix.startswith("init_containers"),
            )
            for prefix, container in self.containers
        )
        return tuple(need for need in needs if need.names or need.gpus)

    @property
    def all_volumes(self) -> list[VolumeMount]:
        """The volumes of all containers of a replica."""
        if not (self.init_containers or self.sidecars):
            return self.volumes
        return [*self.volumes, *(mount for side in self.side_containers for mount in side.volumes)]

    @property
    def has_own_volumes(self) -> bool:
        """Whether each replica has a volume of its own."""
        if not (self.volumes or self.init_containers or self.sidecars):
            return False
        return any(mount.per_replica for mount in self.all_volumes)

    def of_slot(self, slot: int) -> Self:
        """The spec of the replica in `slot`, with the names of its own volumes."""
        return self.remounted(lambda mount: mount.of_slot(slot)) if self.has_own_volumes else self

    def remounted(self, change: Callable[[VolumeMount], VolumeMount]) -> Self:
        """The spec with other mounts of volumes, in all containers."""
        spec = replace(self, volumes=list(map(change, self.volumes)))
        return spec.with_sides(lambda side: replace(side, volumes=list(map(change, side.volumes))))

    @property
    def side_containers(self) -> list[SideContainer]:
        """The init containers and the sidecars, in the order of their start."""
        return [*self.init_containers, *self.sidecars]

    def with_sides(self, change: Callable[[SideContainer], SideContainer]) -> Self:
        """The spec with the result of `change` for each init container and sidecar."""
        if not (self.init_containers or self.sidecars):
            return self
        inits, sidecars = (list(map(change, sides)) for sides in (self.init_containers, self.sidecars))
        return replace(self, init_containers=inits, sidecars=sidecars)

    @property
    def tcp_port_names(self) -> dict[str, int]:
        """The container ports that checks may name. Jobs have none."""
        return {}

    @property
    def all_resources(self) -> Resources:
        """The resources of a replica: those of its containers together, or more if an init container needs more."""
        if not (self.init_containers or self.sidecars):
            return self.resources
        return together([self.resources, *(each.resources for each in self.sidecars)]).at_least(
            each.resources for each in self.init_containers
        )

    @property
    def written_volumes(self) -> dict[str, bool | None]:
        """The volumes and host paths that are mounted for writing, with the strictest `shared` of their mounts."""
        volumes: dict[str, bool | None] = {}
        for name, mount in self._list_written():
            values = (mount.shared, volumes.get(name, mount.shared))
            volumes[name] = False if False in values else None if None in values else True
        return volumes

    @cached_property
    def written_mounts(self) -> dict[str, list[VolumeMount | BindMount]]:
        """The writable mounts, by host path or by the volume's name without its namespace. Do not change the result."""
        mounts: dict[str, list[VolumeMount | BindMount]] = {}
        for name, mount in self._list_written():
            mounts.setdefault(name if isinstance(mount, BindMount) else short(name), []).append(mount)
        return mounts

    def _list_written(self) -> list[tuple[str, VolumeMount | BindMount]]:
        mounts: list[tuple[str, VolumeMount | BindMount]] = [(mount.name, mount) for mount in self.all_volumes]
        if self.binds or self.init_containers or self.sidecars:
            binds = (bind for _, container in self.containers for bind in container.binds)
            mounts += [(bind.host_path, bind) for bind in binds if bind.holds_data]
        return [(name, mount) for name, mount in mounts if not mount.read_only]

    @property
    def pinned_image(self) -> str:
        """The image reference for the engine, with the digest."""
        return pinned(self.image, self.image_digest)

    def has_command_of(self, other: WorkloadSpec) -> bool:
        return (self.entrypoint, self.command, self.args) == (other.entrypoint, other.command, other.args)

    def _pre_stop_problems(self) -> Iterator[tuple[str, str]]:
        for prefix, container in self.containers:
            timeout = None if container.pre_stop is None else container.pre_stop.timeout
            try:
                too_long = timeout is not None and duration_s(timeout) > self.stop_grace_period_s
            except ValueError:
                continue  # Other checks name the field.
            if too_long:
                expected = f"expected at most `stop_grace_period`, which is {self.stop_grace_period}"
                yield f"{prefix}pre_stop.timeout", expected

    def _sum_problems(self) -> Iterator[tuple[str, str]]:
        running = [self.resources, *(each.resources for each in self.sidecars)]
        for name in ("memory", "memory_limit"):
            try:
                total_bytes = sum(memory_bytes(getattr(each, name) or 0) for each in running)
            except ValueError:
                continue  # Other checks name the field.
            if total_bytes > MOST_BYTES:
                yield f"resources.{name}", f"expected at most {MOST_BYTES >> 40}T together with the sidecars"

    def problems(self) -> Iterator[tuple[str, str]]:
        """Checks beyond the types: pairs of field path and what was expected there."""
        yield from super().problems()
        yield from self._network_problems()
        taken = {short(self.name)}
        for kind in ("init_containers", "sidecars"):
            for i, container in enumerate(getattr(self, kind)):
                if container.name in taken:
                    yield f"{kind}[{i}].name", f"expected another name: {container.name!r} is that of another container"
                taken.add(container.name)
                problems = container.problems(port_names=self.tcp_port_names)
                yield from ((f"{kind}[{i}].{name}", text) for name, text in problems)
                if kind == "init_containers":
                    yield from ((f"{kind}[{i}].{name}", text) for name, text in container.problems_as_init())
        yield from ((f"resources.{name}", text) for name, text in self.resources.problems())
        yield from self._sum_problems()
        yield from unreadable("stop_grace_period", duration_s, self.stop_grace_period)
        yield from self._pre_stop_problems()
        for name in ("node_affinity", "service_affinity"):
            yield from unreadable(name, parse_affinity, getattr(self, name) or "")
        for prefix, container in self.containers:
            paths = [path for _, path in mount_paths(container)]
            problems = chain(mount_problems(container), data_problems(container, container.env, paths))
            yield from ((prefix + name, text) for name, text in problems)
        yield from sharing_problems(self.containers)
        yield from image_problems("image", self.image)
        yield from digest_problems(self)
        yield from env_problems("env", self.env)

    def _network_problems(self) -> Iterator[tuple[str, str]]:
        for name, parse in (("dns", resolver), ("dns_search", search_domain), ("dns_opt", resolver_option)):
            yield from unreadable_items(name, parse, getattr(self, name))
        for host, address in self.extra_hosts.items():
            yield from unreadable("extra_hosts", host_name, host)
            yield from unreadable(f"extra_hosts.{host}", host_address, address)
        for name in self.sysctls:
            try:
                scope = sysctl_scope(name)
            except ValueError as error:
                yield "sysctls", str(error)
                continue
            if (scope == "network" and self.network_mode == "host") or (scope == "ipc" and self.ipc == "host"):
                field = "network_mode" if scope == "network" else "ipc"
                yield f"sysctls.{name}", f"expected none with {field} host: it would change the node's own parameter"
        if self.network_mode is not None:
            for name in ("networks", "internal"):
                if getattr(self, name):
                    yield name, f"expected none with network_mode {self.network_mode}"
        if self.network_mode == "none":
            for prefix, container in self.containers:
                for name in (name for name, fact in container.env_fields.items() if fact == "address"):
                    yield (
                        f"{prefix}env_fields.{name}",
                        "expected another fact: network_mode none gives no address",
                    )
            for name in ("extra_hosts", "dns", "dns_search", "dns_opt"):
                if getattr(self, name):
                    yield name, "expected none with network_mode none"
            for name in ("health_check", "startup_check", "readiness_check", "post_start", "pre_stop"):
                for kind in ("http", "tcp"):
                    if getattr(getattr(self, name, None), kind, None) is not None:
                        yield (
                            f"{name}.{kind}",
                            "expected a command with network_mode none: the container has no address",
                        )
