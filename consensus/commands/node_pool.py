"""Raft commands that manage node pools, which are groups of automatically created cloud machines."""

from consensus.commands.base import Command, CreateRow, DeleteRow, UpdateRow
from consensus.model.node_pool import NodePool, NodePoolReport


class CreateNodePool(CreateRow[NodePool], frozen=True):
    pass


class UpdateNodePool(UpdateRow[NodePool], frozen=True):
    """Replace a node pool, and forget its failed machines so that it retries immediately."""


class DeleteNodePool(DeleteRow[NodePool], frozen=True):
    """Delete a node pool, and drain and delete its machines."""


class ReportNodePool(Command, frozen=True):
    report: NodePoolReport
