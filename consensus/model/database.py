"""The state of managed PostgreSQL databases: apps whose spec has the `database` field.

Their commits are replicated synchronously to a mirror (a read-only copy of their volumes on another node), and their
WAL is archived. Terms:

    WAL: PostgreSQL's write-ahead log.
    stream: the replication of the WAL to one mirror, where `pg_receivewal` stores it.
    confirmed stream: the server acknowledges no commit before the mirror has it, and the mirror's data and WAL together
        contain all earlier commits. Only such a mirror is promoted automatically.
"""

import re
from typing import Literal

from msgspec import Struct, field

from consensus.model.image import Architectures, Digest, repository
from consensus.model.migration_record import MigrationRecords

DatabaseKind = Literal["postgres"]
WithoutCopy = Literal["continue", "wait"]
UpgradeStage = Literal["checking", "converting", "starting", "checked", "completed", "failed"]

POSTGRES_IMAGES = re.compile(
    r"postgres(ql)?|postgis|pgvector|pgvecto-rs|pgrouting|timescaledb(-ha)?|paradedb|vchord-postgres"
)
"""Matches the last path component of PostgreSQL server images. Exporters and poolers have longer names."""
MIN_POSTGRES_MAJOR = 14
ARCHIVE_PERIOD_S = 30.0
"""How often new commits are archived. A shorter period creates more objects, which a restore must all list."""
_NUMBERED_BY_SERVER = ("postgres", "postgis")
_MAJOR_FIRST = re.compile(r"([0-9]{1,2})(?:\Z|[.-]|alpha|beta|rc)")
_MAJOR_ANYWHERE = re.compile(r"(?:^|[_.-])pg([0-9]{2})(?:\Z|[_.-])")


def guess_postgres_major(image: str) -> int | None:
    """Return the major version of PostgreSQL that the tag names, as in ``postgres:17.2`` or ``pgvector:pg17``."""
    tag = image.partition("@")[0].rpartition("/")[2].partition(":")[2]
    is_numbered = repository(image).rpartition("/")[2] in _NUMBERED_BY_SERVER
    match = _MAJOR_ANYWHERE.search(tag) or (_MAJOR_FIRST.match(tag) if is_numbered else None)
    return None if match is None else int(match[1])


class ServerImage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The parts of an app's spec that depend on the PostgreSQL major version.

    Attributes:
        mount_path: the mount path of the data volume; "" keeps the current one.
    """

    image: str
    image_digest: Digest = ""
    image_architectures: Architectures = field(default_factory=list)
    mount_path: str = ""


class DataFacts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Facts about a database's data directory, as reported by the server when it last ran.

    Attributes:
        directory: the data directory, relative to the root of `volume`; "" for the root.
        line: the lineage ID (`LiveCopy.line`) of the data that these facts describe.
        superuser: the role that `initdb` created.
        preloaded: the setting `shared_preload_libraries`.
    """

    volume: str
    directory: str = ""
    major: int
    line: str = ""
    superuser: str
    preloaded: str = ""


class WalStream(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The WAL stream to the mirror on `node_id`. It is valid only while its volume group is in this `epoch`.

    Attributes:
        task_id: the replica whose server sends the stream; "" below feature level 6.
    """

    id: str
    node_id: str
    group: str
    epoch: int
    is_confirmed: bool = False
    task_id: str = ""


class PostUpgradeStartInfo(Struct, frozen=True, kw_only=True):
    """The information needed for the server's first start after a major version upgrade.

    Attributes:
        control_digest: the digest of the converted data's control file, before any server has opened it.
        kept_copy: the ID of the retained copy with the data from before the upgrade.
        major: the major version before the upgrade.
    """

    control_digest: str
    kept_copy: str
    major: int


class MajorUpgrade(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An upgrade of a database's data to another PostgreSQL major version. Times are in Unix seconds.

    Attributes:
        stage: the app runs while the upgrade is `checking`, and is stopped while it is `converting`. While it is
            `starting`, the app has the new image and data, and rolls back to the old ones if the upgrade is aborted.
        is_trial: whether this is a dry run, which ends after the check in the stage `checked`.
        was_running: whether the app starts again at the end.
        message: the result, or the reason for the failure.
        warnings: what the upgrade drops or could not check; set once the check has passed.
        is_rehearsed: whether a dry run with the same image and spec has just passed, so that the check skips loading
            the table rows.
        revision: the app's revision when the upgrade began.
        start: the information needed in the stage `starting`.
        waits: the step that is waiting for another operation, during the stage `checking`; from feature level 7.
    """

    id: str
    to: ServerImage
    stage: UpgradeStage = "checking"
    is_trial: bool = False
    was_running: bool = False
    message: str = ""
    started_at_s: float
    ended_at_s: float | None = None
    warnings: tuple[str, ...] = ()
    is_rehearsed: bool = False
    revision: int = 0
    start: PostUpgradeStartInfo | None = None
    waits: Literal["", "check", "conversion"] = ""

    @property
    def is_active(self) -> bool:
        return self.stage in ("checking", "converting", "starting")


class Database(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of an app whose spec has the `database` field.

    After that field is removed, the row stays until a node has removed Hivemind's settings from the data directory.

    Attributes:
        data: None until the server has run.
        upgrade: the current or most recent major version upgrade.
        earlier_images: by the ID of a retained copy of the volume, the image that its data needs, if that differs from
            the current image.
        late_archives: by the key of each backup schedule whose WAL archive is lagging, the Unix time up to which the
            archive has all commits; 0 if that is not known.
        line_migrations: the volume's recent lineages (`LiveCopy.line`), oldest first, each with its last migration
            records. The WAL archive can restore data that has been lost or replaced since.
    """

    app: str
    namespace: str
    data: DataFacts | None = None
    stream: WalStream | None = None
    upgrade: MajorUpgrade | None = None
    earlier_images: dict[str, ServerImage] = {}
    late_archives: dict[str, float] = {}
    line_migrations: tuple[tuple[str, MigrationRecords], ...] = ()
