"""Replica moves, in which a working replica is replaced by a new one on a better-suited node."""

from msgspec import Struct


class Move(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The record of one replica's move to another node. It is deleted together with the replica.

    Attributes:
        task_id: the replica being replaced.
        node_id: the destination node.
        failed_at_s: when the move failed. Failed moves are kept so that they are not retried immediately.
    """

    task_id: str
    node_id: str
    began_at_s: float
    reason: str
    failed_at_s: float | None = None

    @property
    def under_way(self) -> bool:
        return self.failed_at_s is None
