"""Raft commands that manage floating IP addresses."""

from consensus.commands.base import Command, CreateRow, DeleteRow
from consensus.model.floating_address import FloatingAddress


class CreateAddress(CreateRow[FloatingAddress], frozen=True):
    """Create a floating address, replacing a suspended one. The state machine fills in the remaining fields."""


class DeleteAddress(DeleteRow[FloatingAddress], frozen=True):
    pass


class AssignAddress(Command, frozen=True):
    """Set the node to which a cloud provider routes a floating address, and the node to which it should move."""

    address: str
    assigned_to: str | None = None
    wanted_at: str | None = None


class AnnounceHolder(Command, frozen=True):
    """Emit an event because the leader has seen a floating address on a LAN move to another node."""

    address: str
    node_id: str
