"""Raft commands for the operation lock, which makes conflicting long-running operations wait for each other.

The commands record operations that the cluster state does not otherwise track (`consensus.model.operation`), and start
queued operations.
"""

from consensus.commands.base import Command
from consensus.model.operation import Operation


class BeginOperation(Command, frozen=True):
    """Record an operation, as waiting if it conflicts with another. Repeating the command changes nothing."""

    row: Operation


class EndOperation(Command, frozen=True):
    """Delete the record of an operation, if it exists."""

    id: str


class ResumeOperations(Command, frozen=True):
    """Start the stack's queued operations and major upgrades that are no longer blocked.

    Also deletes the operations of daemons that have died.
    """

    stack: str
