"""Raft commands that manage roles and groups, and write to the audit log."""

from msgspec import field

from consensus.commands.base import Command
from consensus.model.access import Group, OwnRole
from consensus.model.audit import AuditNote, ExportMark


class CreateRole(Command, frozen=True):
    role: OwnRole


class UpdateRole(Command, frozen=True):
    """Replace the role with the same name, keeping its creation time."""

    role: OwnRole


class DeleteRole(Command, frozen=True):
    """Delete a role. Rejected while a user, a group or an API key has it."""

    name: str


class CreateGroup(Command, frozen=True):
    group: Group


class UpdateGroup(Command, frozen=True):
    """Replace the group with the same name, keeping its creation time."""

    group: Group


class DeleteGroup(Command, frozen=True):
    name: str


class MarkAuditExport(Command, frozen=True):
    """Record how far the leader has exported the audit log."""

    mark: ExportMark


class RecordAccess(Command, frozen=True):
    """Store a node's batch of audit records for requests that propose no command, such as logins and denials.

    `key_uses` maps API key ids to the times (Unix seconds) at which the keys were last used.
    """

    notes: list[AuditNote] = field(default_factory=list)
    key_uses: dict[str, float] = field(default_factory=dict)
