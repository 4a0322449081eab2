"""Raft commands that move running replicas to other nodes."""

from consensus.commands.base import Command


class MoveTask(Command, frozen=True):
    """Start a replacement for a replica on `node_id`. The old replica is removed once the new one can serve."""

    task_id: str
    node_id: str
    reason: str


class CancelMove(Command, frozen=True):
    """Cancel a move whose replacement cannot serve. The replacement is removed, and the old replica stays."""

    task_id: str
