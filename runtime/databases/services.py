"""What the API asks of a database's node, and that node of its mirrors. All calls raise VolumeError."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from consensus.model.database import ServerImage
from runtime.peers.nodes import NOTHING, Service
from runtime.volumes.gateway import VOLUME_ERRORS

_LISTING_S = 600.0
_RESTORE_S = 7 * 86400.0


class ArchiveStatus(Struct, frozen=True, kw_only=True):
    """The archive of one schedule.

    Attributes:
        until_s: up to which Unix time the target has all commits; None until it has a base backup for them.
        pending_bytes: the WAL that the target lacks.
        problem: why the last attempt has failed.
        lag_s: the age of the oldest commit that the target may lack; None while no WAL is due, as in a first backup.
    """

    until_s: float | None = None
    pending_bytes: int = 0
    problem: str = ""
    lag_s: float | None = None


class ServerStatus(Struct, frozen=True, kw_only=True):
    """What a node has last seen of a running server.

    Attributes:
        commits: `unknown` until the node has a session. They are `confirmed` by the receiver of the stream with the id
            `stream`, acknowledged `alone`, or `waiting` for a receiver.
        lag_bytes: the WAL that the receiver lacks.
        problem: why the commits are not confirmed.
        archives: by the key of the schedule.
    """

    commits: Literal["unknown", "confirmed", "alone", "waiting"] = "unknown"
    stream: str = ""
    lag_bytes: int | None = None
    problem: str = ""
    archives: dict[str, ArchiveStatus] = {}


class TimeRange(Struct, frozen=True, kw_only=True):
    """Unix seconds, each of which the target of `schedule` can restore.

    Attributes:
        is_present: whether they belong to the data that the volume has now, and not to data that it has replaced.
        history, line: the `id` and the `line` of their `History`.
        is_latest: whether a restore of the latest time takes this range.
        cluster, node, size_bytes: as in the `BaseFacts` of the history's newest base.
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


class Ranges(Struct, frozen=True):
    """The ranges, oldest first, and by the key of the schedule why a target, or a part of it, cannot be read."""

    ranges: list[TimeRange]
    problems: dict[str, str]


class RestoreRequest(Struct, frozen=True, kw_only=True):
    """Asks for a new copy of the volume `into` with the commits of a database up to the Unix time `at_s`.

    Attributes:
        at_s: None for the latest time.
        history, schedule: "" for any.
        replaces: whether the copy is for the live database.
        dry_run: whether no copy is made.
    """

    app: str
    at_s: float | None
    into: str
    history: str = ""
    replaces: bool = False
    schedule: str = ""
    dry_run: bool = False


class Restored(Struct, frozen=True, kw_only=True):
    """A new copy, which the caller must have the cluster record.

    Attributes:
        directory: as in `DataFacts`.
        image: opens the data; None if the app's present image does.
        until_s: for the latest time, up to which Unix time it has all commits.
        history, origin: the id of the history, and where that is from, in words.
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


class ReceiveRequest(Struct, frozen=True, kw_only=True):
    """Asks a mirror to connect a receiver to the server in the task `task_id`.

    `resumes`: whether the mirror must have the earlier WAL of the stream.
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
    """Tells a mirror that its copy has the WAL up to `position`."""

    stream: str
    position: int


STATUS = Service("database.status", list[str], dict[str, ServerStatus], 2.0, VOLUME_ERRORS)
"""Takes the keys of apps. Those without a running container on the node are left out."""
RANGES = Service("database.ranges", str, Ranges, _LISTING_S, VOLUME_ERRORS)
RESTORE = Service("database.restore", RestoreRequest, Restored, _RESTORE_S, VOLUME_ERRORS)
RECEIVE = Service("database.receive", ReceiveRequest, NOTHING, 30.0, VOLUME_ERRORS)
"""Answers once the receiver has logged in."""
TRIM = Service("database.trim", TrimRequest, NOTHING, 10.0, VOLUME_ERRORS)
WHOLE = Service("database.whole", NOTHING, list[str], 10.0, VOLUME_ERRORS)
"""Answers with the keys of the databases whose stream goes to the node, and of which it lacks no received WAL."""
