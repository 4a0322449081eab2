"""Floating addresses."""

from __future__ import annotations

from consensus.commands.base import Command, CreateRow, DeleteRow
from consensus.model.address import FloatingAddress


class CreateAddress(CreateRow[FloatingAddress], frozen=True):
    """Replaces a suspended row. `apply` sets the fields that are not the user's."""


class DeleteAddress(DeleteRow[FloatingAddress], frozen=True):
    pass


class AssignAddress(Command, frozen=True):
    """Sets both fields of an address at a cloud provider."""

    address: str
    assigned_to: str | None = None
    wanted_at: str | None = None


class AnnounceHolder(Command, frozen=True):
    """Makes the event for an address on a LAN that the leader has seen at another node than before."""

    address: str
    node_id: str
