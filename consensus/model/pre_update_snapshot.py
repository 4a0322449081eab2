"""Automatic snapshots of volumes in the btrfs storage pool, taken before their apps are updated.

An update marks a snapshot as due. The volume's node takes it before starting the first new container that writes to the
volume, or immediately if a `pre` hook is waiting for it. The snapshot is then a `Volume` like the snapshots that users
take, except that newer automatic snapshots replace it.
"""

from msgspec import Struct


class UpdateSnapshot(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The snapshot for one update of `app`.

    Attributes:
        name: the key of the snapshot's volume.
        due_for: the revisions whose containers must wait for the snapshot; empty once it is taken.
        is_repair: whether the update follows a failed update or returns to an earlier revision. The data may already be
            damaged by then, so this snapshot does not replace the one from before the failed update.
        hook: the deployment whose `pre` hook must wait for the snapshot; empty once it is taken.
        problem: why the node could not take the snapshot for that hook.
        deploy: the id of the stack deploy whose recovery point includes the snapshot. Such snapshots are taken
            immediately, for all apps together.
    """

    name: str
    app: str
    due_for: tuple[int, ...] = ()
    is_repair: bool = False
    hook: str = ""
    problem: str = ""
    deploy: str = ""


class UpdateSnapshots(Struct, frozen=True):
    """The automatic snapshots of `volume`, oldest first.

    At most one is due per app and deploy. The row exists only while the list is not empty.
    """

    volume: str
    snapshots: tuple[UpdateSnapshot, ...]
