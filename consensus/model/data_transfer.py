"""Data transfers, which preserve a container's files when an update mounts a new volume over them.

The update binds the volumes to the replica's node, and stores a `DataTransfer`. No container mounts the volumes until
the node has stopped the old container and copied its files into them. The invariant is that the node never removes the
old container while its transfer is `pending` or `copied`. A rollback can therefore start that container again, with all
its files.
"""

from typing import Literal

from msgspec import Struct


class TransferredPath(Struct, frozen=True):
    """A directory of the old container, and the volume that receives its files.

    `line` is the lineage ID of the volume's empty `LiveCopy`. If it is None or has changed, the volume already has
    other data. That data is left alone, and the container's files are saved as a retained copy instead.
    """

    path: str
    volume: str
    line: str | None


class DataTransfer(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A transfer of files from the main container of the replica `task_id` into new volumes.

    Attributes:
        skipped: the paths of other mounts, whose files are not the container's own.
        status: `pending` until the files are in the volumes; a pending row is kept even if the task's node is lost.
            `copied` while the stopped container is kept for a rollback. `reverted` after the replica has returned to
            its own files, so that the volumes hold at most an outdated copy.
    """

    task_id: str
    app: str
    node_id: str
    deployment_id: str
    paths: tuple[TransferredPath, ...]
    skipped: tuple[str, ...] = ()
    status: Literal["pending", "copied", "reverted"] = "pending"

    def fills_volume(self, volume: str) -> bool:
        return any(each.volume == volume and each.line is not None for each in self.paths)

    @property
    def only_saves_retained_copies(self) -> bool:
        """Whether all files go to retained copies, so that the new replica need not wait for the transfer."""
        return all(each.line is None for each in self.paths)
