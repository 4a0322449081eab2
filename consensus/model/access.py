"""Custom roles with their permissions, and user groups that grant roles to their members."""

from msgspec import Struct

ANY = "*"


class Permission(Struct, frozen=True, forbid_unknown_fields=True):
    """Permission to perform `verb` on `resource` within `scope`: ``*``, ``namespace/<name>`` or ``tenant/<id>``."""

    verb: str
    resource: str
    scope: str = ANY


class OwnRole(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A custom role. The built-in roles are in `consensus.model.user.Role`."""

    name: str
    permissions: list[Permission]
    description: str = ""
    created_at_s: float


class Group(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A group of users. Its members (user ids) have the group's roles in addition to their own."""

    name: str
    roles: list[str]
    members: list[str]
    created_at_s: float
