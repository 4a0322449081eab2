"""The snapshots that nodes take of volumes in the storage pool before updates of their apps.

An update makes a snapshot due. The volume's node takes it before the first new container that writes to the volume
starts, or at once if a `pre` hook waits for it. It is then a `Volume` like the snapshots that users take,
except that newer ones replace it.
"""

from __future__ import annotations

from msgspec import Struct


class UpdateSnapshot(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A snapshot for one update of `app`.

    Attributes:
        name: the key of the snapshot's volume.
        due_for: the revisions whose containers must not start before the snapshot; empty once it is taken.
        is_repair: whether the update follows a failed one, or returns to an earlier revision. The data may be damaged
            by then, so the snapshot from before such updates stays.
        hook: the deployment whose `pre` hook must not start before the snapshot; empty once it is taken.
        problem: why the node could not take the snapshot for that hook.
        deploy: the id of the stack deploy whose recovery point it is part of. It is then taken at once, for all apps.
    """

    name: str
    app: str
    due_for: tuple[int, ...] = ()
    is_repair: bool = False
    hook: str = ""
    problem: str = ""
    deploy: str = ""


class UpdateSnapshots(Struct, frozen=True):
    """The snapshots of `volume`, oldest first. One is due per app and deploy. The row exists while it has any."""

    volume: str
    snapshots: tuple[UpdateSnapshot, ...]
