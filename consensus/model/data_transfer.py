"""Transfers: a replica's own files move into the new volumes that an update mounts over them.

The update binds the volumes to the replica's node, and stores a `DataTransfer`. No container mounts them until the
node has stopped the old container and copied its files. The invariant is that the node never removes the old container
while its transfer is `pending` or `copied`. So a rollback can start that container again, with all its files.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct


class TransferredPath(Struct, frozen=True):
    """A directory of the old container, and the volume that gets its files.

    `line` is that of the volume's empty `LiveCopy`. If it is None or has changed, the volume has other data. That
    stays, and the files become a kept copy.
    """

    path: str
    volume: str
    line: str | None


class DataTransfer(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The transfer from the main container of the replica `task_id`.

    Attributes:
        skipped: the paths of other mounts, whose files are not the container's own.
        status: `pending` until the files are in the volumes; the row then even outlasts a task whose node is lost.
            `copied` while the stopped container is kept for a rollback. `reverted` after the replica has returned to
            its own files, so that the volumes have at most an outdated copy.
    """

    task_id: str
    app: str
    node_id: str
    deployment_id: str
    paths: tuple[TransferredPath, ...]
    skipped: tuple[str, ...] = ()
    status: Literal["pending", "copied", "reverted"] = "pending"

    def fills(self, volume: str) -> bool:
        return any(each.volume == volume and each.line is not None for each in self.paths)

    @property
    def only_keeps(self) -> bool:
        """Whether all files become kept copies, so that no successor waits for them."""
        return all(each.line is None for each in self.paths)
