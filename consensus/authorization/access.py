"""Access levels of the built-in roles, and the resources and verbs of permissions for custom roles."""

import enum
from collections.abc import Mapping

from msgspec import Struct

from consensus.model.user import Role


class Access(enum.IntEnum):
    """The access level that an API route requires. Each level includes the lower ones.

    SELF means any authenticated user, for their own data.
    """

    PUBLIC = 0
    SELF = 1
    VIEW = 2
    OPERATE = 3
    ADMIN = 4

    @property
    def role(self) -> Role:
        """The lowest built-in role that has this access; PUBLIC and SELF need no role."""
        return next(role for role, access in ROLE_ACCESS.items() if access is self)


ROLE_ACCESS: Mapping[Role, Access] = {
    Role.VIEWER: Access.VIEW,
    Role.OPERATOR: Access.OPERATE,
    Role.ADMIN: Access.ADMIN,
}


class RequiredPermission(Struct, frozen=True):
    """The requirement for an operation: a built-in role with `access`, or a custom role with `permission`."""

    access: Access
    permission: str

    @property
    def resource(self) -> str:
        return self.permission.partition(":")[0]

    @property
    def verb(self) -> str:
        return self.permission.partition(":")[2]


VIEW_ENV = RequiredPermission(Access.OPERATE, "apps:update")
"""The permission required to see the values of an app's environment variables."""
READ_LOGS = RequiredPermission(Access.VIEW, "logs:read")
"""The permission required to see logs, including the lines that failure messages quote."""
CHANGE_NODES = RequiredPermission(Access.ADMIN, "nodes:update")
"""The permission that confers node-level privileges."""
VERBS = ("read", "create", "update", "delete", "exec")
RESOURCES = (
    "apps", "jobs", "containers", "logs", "services", "volumes", "secrets", "config-files", "certificates",
    "deployments", "alerts", "events", "backups",
    "nodes", "cluster", "metrics", "users", "roles", "groups", "api-keys", "audit",
    "network-policies", "images", "security-policies", "tenants", "alert-receivers", "silences",
    "cloud-providers", "cloud-instances", "node-pools", "addresses", "login-providers",
)  # fmt: skip
NAMESPACED = frozenset(RESOURCES[: RESOURCES.index("nodes")])
"""The namespaced resource types. A permission with a limited scope applies only to these."""
