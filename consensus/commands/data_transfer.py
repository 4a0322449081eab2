"""The Raft command that completes copying a replica's own files into new volumes. Node agents propose it."""

from consensus.commands.base import Command


class FinishDataTransfer(Command, frozen=True):
    """Record that a replica's files have been copied into their volumes.

    If `problem` is set, the copy failed, and so does the update.
    """

    node_id: str
    task_id: str
    deployment_id: str
    problem: str = ""
