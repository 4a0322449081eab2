"""Roles, groups and the audit log."""

from __future__ import annotations

from msgspec import field

from consensus.commands.base import Command
from consensus.model.access import Group, OwnRole
from consensus.model.audit import AuditNote, ExportMark


class CreateRole(Command, frozen=True):
    role: OwnRole


class UpdateRole(Command, frozen=True):
    """Replaces the role of the same name, except its time of creation."""

    role: OwnRole


class DeleteRole(Command, frozen=True):
    """Refused while a user, a group or an API key has the role."""

    name: str


class CreateGroup(Command, frozen=True):
    group: Group


class UpdateGroup(Command, frozen=True):
    """Replaces the group of the same name, except its time of creation."""

    group: Group


class DeleteGroup(Command, frozen=True):
    name: str


class MarkAuditExport(Command, frozen=True):
    """The leader has sent the audit log up to a record."""

    mark: ExportMark


class RecordAccess(Command, frozen=True):
    """A node's batch of audit notes for requests that need no other command, such as logins and denied requests.

    `key_uses` has the times (Unix seconds) at which API keys were last used, by their ids.
    """

    notes: list[AuditNote] = field(default_factory=list)
    key_uses: dict[str, float] = field(default_factory=dict)
