"""API views of tenants and their resource usage."""

from collections.abc import Iterator
from itertools import pairwise
from typing import Literal

from msgspec import Struct, structs

from consensus.encoding.timestamp import format_utc
from consensus.model.namespace_ownership import BEGINNING, LEGACY, NamespaceOwnership
from consensus.model.tenant import Defaults, Quotas, Tenant
from consensus.queries.namespace_ownership import find_ownerships
from consensus.queries.volumes.mirror_quota import compute_tenant_quota_usage
from consensus.store.state import State


class TenantItem(Struct, frozen=True, kw_only=True):
    """A tenant. `status` is `active` or `suspended`."""

    id: str
    name: str
    isolation_level: str
    namespaces: list[str]
    created_at: str
    owner_id: str
    status: str


class TenantUsage(Struct, frozen=True, kw_only=True):
    """A tenant's resource usage that counts against its quotas, computed from the specs in its namespaces.

    Attributes:
        cpu_usage: in cores.
        memory_usage: in bytes, as is `storage_usage`.
        container_count: the replicas of apps, and of jobs that are running or have a schedule.
    """

    tenant_id: str
    cpu_usage: float
    memory_usage: int
    storage_usage: int
    container_count: int
    service_count: int
    timestamp: str


class EarlierOwner(Struct, frozen=True, kw_only=True):
    """An earlier ownership of one of a tenant's namespaces.

    Attributes:
        ownership: the ID with which an admin can grant its data to the tenant.
        tenant_id: the tenant of that time; null if the namespace had none.
        access: what the tenant can read of its data: `none`, its `history` without recovery points, or `all`.
    """

    namespace: str
    ownership: str
    tenant_id: str | None
    ended_at: str
    access: Literal["none", "history", "all"]


class TenantDetail(TenantItem, frozen=True, kw_only=True):
    """A tenant with its quotas, resource usage and members.

    Attributes:
        defaults: the resource defaults for containers and volumes that specify none.
        members: maps each member's user ID to their role in the tenant's namespaces.
        earlier_owners: the earlier ownerships of its namespaces, oldest first. Only admins get them.
    """

    resource_quotas: Quotas
    defaults: Defaults
    usage: TenantUsage
    members: dict[str, str]
    updated_at: str
    description: str
    labels: dict[str, str]
    earlier_owners: list[EarlierOwner] = []


def tenant_status(tenant: Tenant) -> str:
    return "suspended" if tenant.suspended else "active"


def make_tenant_item(tenant: Tenant) -> TenantItem:
    return TenantItem(
        id=tenant.id,
        name=tenant.name,
        isolation_level=tenant.isolation_level,
        namespaces=tenant.namespaces,
        created_at=format_utc(tenant.created_at_s),
        owner_id=tenant.owner_id,
        status=tenant_status(tenant),
    )


def make_tenant_usage(state: State, tenant: Tenant, now_s: float) -> TenantUsage:
    use = compute_tenant_quota_usage(state, tenant)
    return TenantUsage(
        tenant_id=tenant.id,
        cpu_usage=use.cpu_millis / 1000,
        memory_usage=use.memory_bytes,
        storage_usage=use.storage_bytes,
        container_count=use.containers,
        service_count=use.services,
        timestamp=format_utc(now_s),
    )


def _list_earlier_owners(state: State, namespace: str) -> Iterator[EarlierOwner]:
    row = find_ownerships(state, namespace)
    legacy = (NamespaceOwnership(id=LEGACY),) if row.ownerships[0].start != BEGINNING else ()
    for each, successor in pairwise((*legacy, *row.ownerships)):
        yield EarlierOwner(
            namespace=namespace,
            ownership=each.id,
            tenant_id=each.tenant or None,
            ended_at=format_utc(successor.start.at_s),
            access="all" if each.id in row.current.granted else "history" if row.current.includes(each.id) else "none",
        )


def make_tenant_detail(state: State, tenant: Tenant, now_s: float, *, with_earlier_owners: bool) -> TenantDetail:
    return TenantDetail(
        **structs.asdict(make_tenant_item(tenant)),
        resource_quotas=tenant.resource_quotas,
        defaults=tenant.defaults,
        usage=make_tenant_usage(state, tenant, now_s),
        members={**tenant.members},
        updated_at=format_utc(tenant.updated_at_s),
        description=tenant.description,
        labels=tenant.labels,
        earlier_owners=[
            each for name in tenant.namespaces if with_earlier_owners for each in _list_earlier_owners(state, name)
        ],
    )
