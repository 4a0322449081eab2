"""Clones of stacks, and restore tests."""

from __future__ import annotations

from consensus.commands.base import CreateRow
from consensus.model.clone import Clone


class CreateClone(CreateRow[Clone], frozen=True):
    """Isolates an unused namespace, in the batch that starts the restore into it."""
