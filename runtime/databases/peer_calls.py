"""Peer calls and messages for managed PostgreSQL databases.

The API makes these calls to a database's node, and that node makes them to its mirrors (the nodes with a replica of its
volume). All calls raise VolumeError.
"""

from typing import Literal

from msgspec import Struct

from consensus.model.database import ServerImage
from consensus.model.migration_record import MigrationRecords
from consensus.model.namespace_ownership import Provenance
from runtime.peers.rpc import NOTHING, Service
from runtime.volumes.gateway import VOLUME_ERRORS

_LISTING_S = 600.0
_RESTORE_S = 7 * 86400.0


class ArchiveStatus(Struct, frozen=True, kw_only=True):
    """The status of WAL archiving to one backup schedule's target.

    Attributes:
        until_s: the Unix time up to which the target has all commits; None until it has a base backup for them.
        pending_bytes: the amount of WAL not yet archived.
        problem: why the last attempt failed.
        lag_s: the age of the oldest commit that may not be archived yet; None while archiving is paused or the first
            base backup is in progress.
    """

    until_s: float | None = None
    pending_bytes: int = 0
    problem: str = ""
    lag_s: float | None = None


class ServerStatus(Struct, frozen=True, kw_only=True):
    """The replication and archiving status of a running server, as last observed by its node.

    Attributes:
        commits: `confirmed` if commits are replicated to the receiver of the stream with the id `stream`, `alone` if
            they are acknowledged without a standby, or `waiting` if they are blocked on a receiver. `unknown` until the
            node has a SQL session.
        lag_bytes: the amount of WAL that the receiver does not have yet.
        problem: why commits are not confirmed by a standby.
        archives: the archiving status, by backup schedule key.
    """

    commits: Literal["unknown", "confirmed", "alone", "waiting"] = "unknown"
    stream: str = ""
    lag_bytes: int | None = None
    problem: str = ""
    archives: dict[str, ArchiveStatus] = {}


class TimeRange(Struct, frozen=True, kw_only=True):
    """A range of Unix seconds, any of which can be restored from the backup target of `schedule`.

    Attributes:
        is_present: whether the range belongs to the volume's current data, rather than to data that was since replaced.
        history, line: the `id` and the `line` of the range's `History`.
        is_latest: whether a restore to the latest time would use this range.
        cluster, node, size_bytes: taken from the `BaseFacts` of the history's newest base backup.
        provenance: identifies the history's owner; None from an earlier version, and if there never was another.
    """

    schedule: str
    first_s: int
    last_s: int
    is_present: bool
    history: str = ""
    line: str = ""
    is_latest: bool = False
    cluster: str = ""
    node: str = ""
    size_bytes: int | None = None
    provenance: Provenance | None = None


class Ranges(Struct, frozen=True):
    """The restorable time ranges of a database, oldest first.

    `problems` maps a backup schedule's key to the reason why its target, or part of it, cannot be used.
    `latest_gap` describes the missing WAL at which a restore to the latest time would end, if there is any.
    """

    ranges: list[TimeRange]
    problems: dict[str, str]
    latest_gap: str = ""


class RestoreRequest(Struct, frozen=True, kw_only=True):
    """A request to restore a database to the Unix time `at_s`, as a new copy of the volume `into`.

    Attributes:
        at_s: None for the latest time.
        history, schedule: restrict the restore to this archive history or backup schedule; "" for any.
        replaces: whether the copy will replace the live database.
        dry_run: if true, only check the request and make no copy.
        any_owner: whether `history` may select the data of an earlier owner of the namespace.
    """

    app: str
    at_s: float | None
    into: str
    history: str = ""
    replaces: bool = False
    schedule: str = ""
    dry_run: bool = False
    any_owner: bool = False


class Restored(Struct, frozen=True, kw_only=True):
    """The result of a restore: a new volume copy, which the caller must record in the cluster state.

    Attributes:
        directory: the data directory within the volume, as in `DataFacts`.
        image: the image needed to open the data; None if the app's current image can.
        until_s: for a restore to the latest time, the Unix time up to which the copy has all commits.
        history, origin: the id of the archive history that was used, and a description of its origin.
        migrations: the migration records of the data at the restored time.
    """

    engine_name: str = ""
    schedule: str
    backup: str
    directory: str
    major: int
    image: ServerImage | None = None
    until_s: float = 0.0
    history: str = ""
    origin: str = ""
    warnings: list[str] = []
    migrations: MigrationRecords = ()


class ReceiveRequest(Struct, frozen=True, kw_only=True):
    """A request for a mirror to start a WAL receiver and connect it to the server in the task `task_id`.

    If `resumes` is true, the mirror must already have the stream's earlier WAL.
    """

    app: str
    stream: str
    task_id: str
    address: str
    port: int
    password: str
    segment_bytes: int
    resumes: bool


class TrimRequest(Struct, frozen=True):
    """Notifies a mirror that its volume replica has the WAL up to `position`, so older segments can be deleted."""

    stream: str
    position: int


STATUS = Service("database.status", list[str], dict[str, ServerStatus], 2.0, VOLUME_ERRORS)
"""Returns the server status for the given app keys. Apps without a running container on the node are omitted."""
RANGES = Service("database.ranges", str, Ranges, _LISTING_S, VOLUME_ERRORS)
RESTORE = Service("database.restore", RestoreRequest, Restored, _RESTORE_S, VOLUME_ERRORS)
RECEIVE = Service("database.receive", ReceiveRequest, NOTHING, 30.0, VOLUME_ERRORS)
"""Starts a WAL receiver, and responds once it has logged in."""
TRIM = Service("database.trim", TrimRequest, NOTHING, 10.0, VOLUME_ERRORS)
WHOLE = Service("database.whole", NOTHING, list[str], 10.0, VOLUME_ERRORS)
"""Returns the keys of the databases that stream WAL to the node and whose received WAL there has no gaps."""
