"""Computes the effective permissions (the grant) of a user, an API key or a set of roles.

Built-in roles have an access level, and custom roles have a list of permissions. Members of a tenant have an access
level in the tenant's namespaces. Permissions in a stack's namespace also apply to its pull request previews.
"""

from collections.abc import Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from consensus.authorization.access import NAMESPACED, ROLE_ACCESS, Access, RequiredPermission
from consensus.authorization.namespace_scope import EVERYWHERE, NOWHERE, NamespaceScope
from consensus.authorization.scopes import add_preview_namespaces, resolve_scope
from consensus.model.access import ANY, Permission
from consensus.model.user import ApiKey, Role, User
from consensus.store import secondary_indexes
from consensus.store.state import State


class ResolvedPermission(Struct, frozen=True):
    """A permission, with its scope resolved to the namespaces that it currently includes."""

    verb: str
    resource: str
    reach: NamespaceScope

    def covers(self, need: RequiredPermission) -> bool:
        return (
            self.verb in (ANY, need.verb)
            and self.resource in (ANY, need.resource)
            and (self.reach.everywhere or need.resource in NAMESPACED)
        )


class ScopedAccess(Struct, frozen=True):
    """An access level that is limited to some namespaces."""

    access: Access
    reach: NamespaceScope


class Grant(Struct, frozen=True):
    """The combined permissions of several roles."""

    roles: tuple[str, ...]
    access: Access
    permissions: tuple[ResolvedPermission, ...]
    tenants: tuple[ScopedAccess, ...] = ()

    def find_allowed_namespaces(self, need: RequiredPermission) -> NamespaceScope:
        """Return the namespaces in which the roles allow `need`."""
        if self.access >= need.access:
            return EVERYWHERE
        reach = NOWHERE
        for permission in self.permissions:
            if permission.covers(need):
                reach |= permission.reach
        for tenant in self.tenants:
            if tenant.access >= need.access and need.resource in NAMESPACED:
                reach |= tenant.reach
        return reach


def _resolve_permission(state: State, permission: Permission) -> ResolvedPermission:
    scope = resolve_scope(state, permission.scope)
    return ResolvedPermission(
        permission.verb, permission.resource, NamespaceScope(scope and add_preview_namespaces(state, scope))
    )


def compute_roles_grant(state: State, names: Iterable[str]) -> Grant:
    """Return the combined grant of the named roles. Deleted roles allow nothing."""
    access, permissions, roles = Access.SELF, [], tuple(names)
    for name in roles:
        if name in ROLE_ACCESS:
            access = max(access, ROLE_ACCESS[Role(name)])
        elif name in state.roles:
            permissions += [_resolve_permission(state, permission) for permission in state.roles[name].permissions]
    return Grant(roles, access, tuple(permissions))


def compute_user_grant(state: State, user: User) -> Grant:
    """Return a user's grant, from their own role, their groups' roles and their tenant memberships."""
    groups = [group for group in state.groups.values() if user.id in group.members]
    grant = compute_roles_grant(state, dict.fromkeys([user.role, *(role for group in groups for role in group.roles)]))
    return (
        replace(grant, tenants=_resolve_tenant_access(state, find_tenant_roles(state, user.id)))
        if state.tenants
        else grant
    )


def compute_api_key_grant(state: State, key: ApiKey) -> Grant:
    """Return an API key's own grant. The grants of its user and its parent key limit it further."""
    return replace(compute_roles_grant(state, [key.role]), tenants=_resolve_tenant_access(state, key.tenants))


def make_custom_role_grant(state: State, permissions: Iterable[Permission]) -> Grant:
    """Return the grant of a custom role with these permissions."""
    return Grant((), Access.SELF, tuple(_resolve_permission(state, permission) for permission in permissions))


def make_namespace_grant(role: str, namespaces: Iterable[str]) -> Grant:
    """Return the grant of a built-in role that is limited to some namespaces, as for a tenant's member."""
    return Grant((), Access.SELF, (), (ScopedAccess(ROLE_ACCESS[Role(role)], NamespaceScope(frozenset(namespaces))),))


def find_tenant_roles(state: State, user_id: str) -> dict[str, str]:
    """Map the id of each of the user's tenants to the user's built-in role there. A tenant's owner is its admin."""
    return {
        tenant.id: Role.ADMIN.value if tenant.owner_id == user_id else tenant.members[user_id]
        for tenant in map(state.tenants.__getitem__, state.find(secondary_indexes.TENANTS_BY_USER, user_id))
    }


def _resolve_tenant_access(state: State, roles: Mapping[str, str]) -> tuple[ScopedAccess, ...]:
    return tuple(
        ScopedAccess(
            ROLE_ACCESS[Role(role)],
            NamespaceScope(add_preview_namespaces(state, frozenset(state.tenants[tenant_id].namespaces))),
        )
        for tenant_id, role in sorted(roles.items())
        if tenant_id in state.tenants
    )
