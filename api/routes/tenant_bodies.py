"""Request bodies for creating and updating tenants."""

from collections.abc import Iterator
from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType, field, structs

from api.routes.users import Password, Username
from consensus.model.namespace import Name
from consensus.model.sizes_and_durations import Memory
from consensus.model.tenant import Defaults, Isolation, Limit, Quotas, TenantRole

Text = Annotated[str, Meta(max_length=500)]
DisplayName = Annotated[str, Meta(min_length=1, max_length=100)]


class TenantBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The request to create a tenant.

    Attributes:
        id: derived from the name by default.
        namespaces: the tenant's namespaces, which do not have to exist yet.
        owner_id: the user who owns the tenant. Defaults to you.
        defaults: the resource defaults for containers and volumes that specify none.
    """

    name: DisplayName
    id: Name | None = None
    isolation_level: Isolation = "soft"
    resource_quotas: Quotas = Quotas()
    defaults: Defaults = Defaults()
    namespaces: list[Name] = field(default_factory=list)
    owner_id: str | None = None
    description: Text = ""
    labels: dict[str, str] = field(default_factory=dict)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield a (field, message) pair for each validation error that the field types cannot catch."""
        yield from _list_problems_with_prefix("resource_quotas", self.resource_quotas)
        yield from _list_problems_with_prefix("defaults", self.defaults)


class QuotasBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The request to update a tenant's quotas. Omitted quotas are unchanged, and null removes a quota."""

    cpu_limit: Annotated[float, Meta(ge=0)] | UnsetType | None = UNSET
    memory_limit: Memory | UnsetType | None = UNSET
    storage_limit: Memory | UnsetType | None = UNSET
    max_containers: Limit | UnsetType | None = UNSET
    max_services: Limit | UnsetType | None = UNSET

    def get_set_fields(self) -> dict[str, Any]:
        return {name: value for name, value in structs.asdict(self).items() if value is not UNSET}

    def problems(self) -> Iterator[tuple[str, str]]:
        return Quotas(**self.get_set_fields()).problems()


class TenantUpdate(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The request to update a tenant. Omitted fields and quotas are unchanged, and null removes a quota."""

    name: DisplayName | None = None
    isolation_level: Isolation | None = None
    resource_quotas: QuotasBody | None = None
    defaults: Defaults | None = None
    owner_id: str | None = None
    description: Text | None = None
    labels: dict[str, str] | None = None

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from _list_problems_with_prefix("resource_quotas", self.resource_quotas)
        yield from _list_problems_with_prefix("defaults", self.defaults)


class NamespaceBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to add a namespace to a tenant. Set `move` to allow taking it from another tenant."""

    namespace: Name
    move: bool = False


class GrantBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to give a tenant the data of an earlier owner of its namespace.

    Attributes:
        ownership: an ID from the tenant's `earlier_owners` or from a recovery point, or ``legacy``.
    """

    ownership: Annotated[str, Meta(min_length=1, max_length=40)]


class MemberBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to add a member to a tenant. With a `password`, a new user is created who belongs to the tenant."""

    username: Username
    role: TenantRole = "viewer"
    password: Password | None = None


def _list_problems_with_prefix(field: str, value: Quotas | QuotasBody | Defaults | None) -> Iterator[tuple[str, str]]:
    for path, text in () if value is None else value.problems():
        yield f"{field}.{path}", text
