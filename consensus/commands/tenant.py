"""Raft commands that manage tenants, their namespaces and their members."""

from consensus.commands.base import Command
from consensus.model.namespace import Name
from consensus.model.tenant import Defaults, Isolation, Tenant, TenantRole


class CreateTenant(Command, frozen=True):
    """Create a tenant. Rejected if one of its namespaces belongs to another tenant."""

    tenant: Tenant


class UpdateTenant(Command, frozen=True):
    """Change the fields of a tenant that are set.

    Quotas that are missing from `quotas` stay unchanged, and a value of None removes a quota.
    """

    tenant_id: str
    name: str | None = None
    isolation_level: Isolation | None = None
    quotas: dict[str, float | int | str | None] | None = None
    defaults: Defaults | None = None
    owner_id: str | None = None
    description: str | None = None
    labels: dict[str, str] | None = None


class SuspendTenant(Command, frozen=True):
    """Stop the tenant's containers, or allow them to start again."""

    tenant_id: str
    suspended: bool


class AssignNamespace(Command, frozen=True):
    """Add a namespace to a tenant, or remove it.

    Attributes:
        previous: the id of the tenant that is expected to own the namespace now. The command is rejected if another one
            does.
        grants: the IDs of earlier ownerships of the namespace, whose data the tenant gets.
    """

    tenant_id: str
    namespace: Name
    assigned: bool = True
    previous: str = ""
    grants: tuple[str, ...] = ()


class SetMember(Command, frozen=True):
    """Give a user a role in the tenant's namespaces. If `role` is None, remove the user from the tenant."""

    tenant_id: str
    user_id: str
    role: TenantRole | None = None


class DeleteTenant(Command, frozen=True):
    """Delete a tenant. Rejected while its namespaces contain anything, except volumes if `kept` is set.

    With `with_data`, its remaining kept copies and its stored images are deleted.
    """

    tenant_id: str
    kept: bool = False
    with_data: bool = False
