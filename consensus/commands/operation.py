"""Operations that have no other row (`consensus.model.operation`), and those that wait for their turn."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.operation import Operation


class BeginOperation(Command, frozen=True):
    """Records an operation, as waiting if the table of conflicts says so. A repetition changes nothing."""

    row: Operation


class EndOperation(Command, frozen=True):
    """Deletes the row of an operation, if it exists."""

    id: str


class ResumeOperations(Command, frozen=True):
    """Starts the stack's operations and major upgrades whose turn has come, and deletes the rows of dead daemons."""

    stack: str
