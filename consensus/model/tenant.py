"""Tenants: teams that share the cluster, each with its own namespaces, users and quotas.

There are three isolation levels, each of which includes the previous one:

soft          nodes and network are shared; a tenant's users see only its namespaces
network_only  the tenant's containers accept no connections from other tenants' containers
hard          the tenant has dedicated nodes, and its containers cannot mount host paths
"""

import operator
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, field, structs

from consensus.model.app_spec import AppSpec
from consensus.model.container_resources import Resources
from consensus.model.event import EventPosition
from consensus.model.namespace import Name
from consensus.model.sizes_and_durations import Memory, catch_parse_problems, format_size, memory_bytes
from consensus.model.workload import WorkloadSpec

Isolation = Literal["soft", "network_only", "hard"]
TenantRole = Literal["viewer", "operator"]
Limit = Annotated[int, Meta(ge=0)]


def specifies_cpu(resources: Resources) -> bool:
    """Return whether a CPU request or limit is set."""
    return bool(resources.cpu or resources.cpu_limit)


def specifies_memory(resources: Resources) -> bool:
    return bool(resources.memory_bytes or resources.memory_limit_bytes)


class Quotas(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A tenant's resource quotas. An omitted quota means no limit.

    Attributes:
        cpu_limit: in cores. Each replica counts with the greater of its request and its limit; the same applies to
            memory.
        storage_limit: the total size of local volumes, counted once per copy, plus the newest version of each image
            that the cluster stores.
        max_containers: the number of app and job replicas that can run.
    """

    cpu_limit: Annotated[float, Meta(ge=0)] | None = None
    memory_limit: Memory | None = None
    storage_limit: Memory | None = None
    max_containers: Limit | None = None
    max_services: Limit | None = None

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        for name in ("memory_limit", "storage_limit"):
            if (value := getattr(self, name)) is not None:
                yield from catch_parse_problems(name, memory_bytes, value)


class Defaults(Struct, frozen=True, forbid_unknown_fields=True):
    """Default resources for a tenant's containers and volumes whose specs do not set them.

    The default limits apply only to containers that have neither a request nor a limit.
    """

    cpu: Annotated[float, Meta(ge=0, le=1024)] = 0.1
    memory: Memory = "128M"
    cpu_limit: Annotated[float, Meta(gt=0, le=1024)] | None = None
    memory_limit: Memory | None = None
    volume_size: Memory = "1G"

    @property
    def resources(self) -> Resources:
        return Resources(cpu=self.cpu, memory=self.memory, cpu_limit=self.cpu_limit, memory_limit=self.memory_limit)

    def apply_to_spec(self, spec: AppSpec) -> AppSpec:
        """Return `spec` with the defaults applied to each container that has neither a request nor a limit."""
        if all(specifies_cpu(each.resources) and specifies_memory(each.resources) for _, each in spec.containers):
            return spec
        spec = structs.replace(spec, resources=self._fill_missing_resources(spec.resources))
        return spec.map_side_containers(
            lambda side: structs.replace(side, resources=self._fill_missing_resources(side.resources))
        )

    def _fill_missing_resources(self, given: Resources) -> Resources:
        changes: dict[str, Any] = {}
        if not specifies_cpu(given):
            changes |= {"cpu": self.cpu, "cpu_limit": self.cpu_limit}
        if not specifies_memory(given):
            changes |= {"memory": self.memory, "memory_limit": self.memory_limit}
        return structs.replace(given, **changes)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        yield from self.resources.problems()
        yield from catch_parse_problems("volume_size", memory_bytes, self.volume_size)


class HistoryStart(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The index and time of the log entry with which a namespace got a new owner.

    Attributes:
        event_number: the number of the entry's first event after the change. In an atomic batch, the events before it
            may concern the previous owner. None before feature level 9.
    """

    index: int
    at_s: float
    event_number: int | None = None

    @property
    def first_event(self) -> EventPosition:
        """The position from which events belong to the new owner. If it is unknown, the whole entry is left out."""
        if self.event_number is None:
            return EventPosition(self.index + 1, 0)
        return EventPosition(self.index, self.event_number)


class Tenant(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A tenant's stored state.

    Attributes:
        id: derived from the name when the tenant is created; it never changes.
        namespaces: the tenant's namespaces. A namespace belongs to at most one tenant.
        owner_id: the user who has full access to the namespaces and manages the members.
        members: maps user ids to their role in the namespaces.
        suspended: if true, the tenant's containers are stopped and nothing new may be created.
        payer: the id of another tenant whose quotas this tenant's usage also counts against, or "". Only the tenants of
            previews have one.
        history_starts: where the tenant's own history begins, by namespace. Written only at feature level 8; later
            levels have `NamespaceOwnership`.
    """

    id: Name
    name: str
    isolation_level: Isolation = "soft"
    resource_quotas: Quotas = Quotas()
    defaults: Defaults = Defaults()
    namespaces: list[Name] = field(default_factory=list)
    owner_id: str
    members: dict[str, TenantRole] = field(default_factory=dict)
    description: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    suspended: bool = False
    payer: str = ""
    history_starts: dict[str, HistoryStart] = field(default_factory=dict)
    created_at_s: float
    updated_at_s: float

    @property
    def is_network_isolated(self) -> bool:
        """Whether the tenant's containers can reach only each other."""
        return self.isolation_level != "soft"


class RequestedResources(Struct, frozen=True):
    """The resources that the specs of a namespace or tenant request.

    All values are integers, so that sums are identical on all nodes.

    Attributes:
        cpu_millis: thousandths of a core.
        without_cpu: the number of containers whose specs set no CPU. `without_memory` and `without_size` (for local
            volumes) are analogous. These are charged at the tenant's defaults.
    """

    cpu_millis: int = 0
    memory_bytes: int = 0
    storage_bytes: int = 0
    containers: int = 0
    services: int = 0
    without_cpu: int = 0
    without_memory: int = 0
    without_size: int = 0

    def __add__(self, other: RequestedResources) -> RequestedResources:
        return self._combine_fields(other, operator.add)

    def __sub__(self, other: RequestedResources) -> RequestedResources:
        return self._combine_fields(other, operator.sub)

    def multiply(self, count: int) -> RequestedResources:
        return RequestedResources(**{name: count * number for name, number in structs.asdict(self).items()})

    def max_with(self, other: RequestedResources) -> RequestedResources:
        """Return the field-wise maximum of the two usages."""
        return self._combine_fields(other, max)

    def exceeds(self, other: RequestedResources) -> bool:
        """Return whether any field is greater than in `other`."""
        return self.max_with(other) != other

    def _combine_fields(self, other: RequestedResources, combine: Callable[[int, int], int]) -> RequestedResources:
        return RequestedResources(*map(combine, structs.astuple(self), structs.astuple(other), strict=True))

    def with_defaults(self, defaults: Defaults) -> RequestedResources:
        """Return the usage with `defaults` charged for the containers and volumes that set no resources."""
        container = _container_usage(defaults.resources)
        return structs.replace(
            self,
            cpu_millis=self.cpu_millis + self.without_cpu * container.cpu_millis,
            memory_bytes=self.memory_bytes + self.without_memory * container.memory_bytes,
            storage_bytes=self.storage_bytes + self.without_size * memory_bytes(defaults.volume_size),
            without_cpu=0,
            without_memory=0,
            without_size=0,
        )


def replica_usage(spec: WorkloadSpec) -> RequestedResources:
    """Return a replica's usage: the sum of its concurrent containers, or an init container's if that is more."""
    together = sum((_container_usage(each.resources) for each in spec.sidecars), _container_usage(spec.resources))
    for each in spec.init_containers:
        together = together.max_with(_container_usage(each.resources))
    return structs.replace(together, containers=1)


def _container_usage(resources: Resources) -> RequestedResources:
    """Return one container's usage: the greater of its request and its limit."""
    return RequestedResources(
        cpu_millis=round(max(resources.cpu, resources.cpu_limit or 0) * 1000),
        memory_bytes=max(resources.memory_bytes, resources.memory_limit_bytes or 0),
        without_cpu=int(not specifies_cpu(resources)),
        without_memory=int(not specifies_memory(resources)),
    )


NO_USAGE = RequestedResources()


_MAX_CORES = 1e300
"""Quotas have no upper bound, so they are capped at this value to avoid overflow."""


def describe_exceeded_quotas(before: RequestedResources, after: RequestedResources, quotas: Quotas) -> str:
    """Describe the quotas that growing from `before` to `after` would exceed. Return "" if there are none."""

    def size(value: Memory | None) -> int | None:
        return None if value is None else memory_bytes(value)

    cpu = None if quotas.cpu_limit is None else round(min(quotas.cpu_limit, _MAX_CORES) * 1000)
    limits: Mapping[str, tuple[str, int | None]] = {
        "cpu_millis": ("cpu", cpu),
        "memory_bytes": ("memory", size(quotas.memory_limit)),
        "storage_bytes": ("storage", size(quotas.storage_limit)),
        "containers": ("containers", quotas.max_containers),
        "services": ("services", quotas.max_services),
    }
    exceeded = []
    for name, (noun, most) in limits.items():
        old, new = getattr(before, name), getattr(after, name)
        if most is not None and new > max(old, most):
            exceeded.append(
                f"{noun}: {_format_quota_amount(name, old)} of {_format_quota_amount(name, most)} in use,"
                f" {_format_quota_amount(name, new - old)} more needed"
            )
    return "; ".join(exceeded)


def _format_quota_amount(name: str, value: int) -> str:
    if name == "cpu_millis":
        return f"{value / 1000:g}"
    return format_size(value) if name.endswith("_bytes") else str(value)
