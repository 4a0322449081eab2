"""The way back from the deploy of a stack."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.stack_checkpoint import StackCheckpoint


class SetStackCheckpoint(Command, frozen=True):
    """Replaces the checkpoint of a stack, in the batch of its deploy; None deletes it."""

    stack: str
    checkpoint: StackCheckpoint | None
