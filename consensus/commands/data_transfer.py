"""Transfers of a replica's own files into new volumes. The agents of nodes propose this command."""

from __future__ import annotations

from consensus.commands.base import Command


class FinishDataTransfer(Command, frozen=True):
    """Records that a replica's files are in their volumes. With `problem` they are not, and the update fails."""

    node_id: str
    task_id: str
    deployment_id: str
    problem: str = ""
