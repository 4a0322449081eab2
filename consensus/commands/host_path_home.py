"""Raft commands for the homes of host paths (`consensus.model.host_path_home`)."""

from consensus.commands.base import Command


class AllowHostPathFailover(Command, frozen=True):
    """Let unplaced replicas start without the files of their host paths, which are on the lost node `node_id`."""

    node_id: str
    task_ids: list[str]


class MoveHostPath(Command, frozen=True):
    """Record that the files of a host path are now on `node_id`. Rejected while it is in use on another node."""

    path: str
    node_id: str
