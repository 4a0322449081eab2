"""Apps whose spec has `database`: their commits are confirmed by a copy, and their WAL is archived.

WAL        PostgreSQL's write-ahead log
stream     the WAL on its way to one mirror of the database's volumes, where `pg_receivewal` stores it
confirmed  said of a stream: the server acknowledges no commit before that mirror has it, and the mirror's copy and its
           WAL together have all earlier commits. Only such a mirror is promoted without a person's order.
"""

from __future__ import annotations

import re
from typing import Literal

from msgspec import Struct, field

from consensus.model.image import Architectures, Digest, repository

DatabaseKind = Literal["postgres"]
WithoutCopy = Literal["continue", "wait"]
UpgradeStage = Literal["checking", "converting", "starting", "checked", "completed", "failed"]

POSTGRES_IMAGES = re.compile(
    r"postgres(ql)?|postgis|pgvector|pgvecto-rs|pgrouting|timescaledb(-ha)?|paradedb|vchord-postgres"
)
"""The last part of the repositories that hold a server. Exporters and poolers have longer names."""
OLDEST_MAJOR = 14
ARCHIVE_PERIOD_S = 30.0
"""How often new commits are archived. A shorter time makes more objects, all of which a restore must list."""
_NUMBERED_BY_SERVER = ("postgres", "postgis")
_MAJOR_FIRST = re.compile(r"([0-9]{1,2})(?:\Z|[.-]|alpha|beta|rc)")
_MAJOR_ANYWHERE = re.compile(r"(?:^|[_.-])pg([0-9]{2})(?:\Z|[_.-])")


def guess_major(image: str) -> int | None:
    """Return the major version of PostgreSQL that the tag names, as in ``postgres:17.2`` or ``pgvector:pg17``."""
    tag = image.partition("@")[0].rpartition("/")[2].partition(":")[2]
    is_numbered = repository(image).rpartition("/")[2] in _NUMBERED_BY_SERVER
    match = _MAJOR_ANYWHERE.search(tag) or (_MAJOR_FIRST.match(tag) if is_numbered else None)
    return None if match is None else int(match[1])


class ServerImage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The part of an app's spec that depends on the major version.

    Attributes:
        mount_path: where the volume with the data is mounted; "" leaves it where it is.
    """

    image: str
    image_digest: Digest = ""
    image_architectures: Architectures = field(default_factory=list)
    mount_path: str = ""


class DataFacts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a server has said about its data when it last ran.

    Attributes:
        directory: the data directory, from the root of `volume`; "" for the root.
        line: the `LiveCopy.line` of the data that these facts are about.
        superuser: the role that `initdb` has made.
        preloaded: the setting `shared_preload_libraries`.
    """

    volume: str
    directory: str = ""
    major: int
    line: str = ""
    superuser: str
    preloaded: str = ""


class WalStream(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The stream to the mirror on `node_id`. It counts only while its group has this epoch.

    Attributes:
        task_id: the replica whose server sends it; "" below level 6.
    """

    id: str
    node_id: str
    group: str
    epoch: int
    is_confirmed: bool = False
    task_id: str = ""


class FirstStart(Struct, frozen=True, kw_only=True):
    """The first start of a server on converted data.

    Attributes:
        control_digest: of the control file of that data, before any server has opened it.
        kept_copy: the id of the copy with the data from before.
        major: the version of the data from before.
    """

    control_digest: str
    kept_copy: str
    major: int


class MajorUpgrade(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The conversion of the data for another major version. Times are in Unix seconds.

    Attributes:
        stage: the app runs while the upgrade is `checking`, and is stopped while it is `converting`. While it is
            `starting`, the app has the new image and data, and returns to the old ones if the upgrade is aborted.
        is_trial: whether it ends after the check, as `checked`.
        was_running: whether the app starts again at the end.
        message: the result, or why it has failed.
        warnings: what the upgrade drops or could not check, once the check has passed.
        is_rehearsed: whether a trial with the same image and spec has just passed, so that the check loads no rows.
        revision: that of the app when the upgrade began.
        start: what the stage `starting` needs.
        waits: which part waits for another operation, during the stage `checking`; from level 7.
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
    start: FirstStart | None = None
    waits: Literal["", "check", "conversion"] = ""

    @property
    def is_active(self) -> bool:
        return self.stage in ("checking", "converting", "starting")


class Database(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An app with `database`. The row outlasts that field until a node has taken its settings out of the data.

    Attributes:
        data: None until the server has run.
        upgrade: the running or the last one.
        earlier_images: by the id of a kept copy of the volume, the image that its data needs, if that is another one.
        late_archives: by the key of a schedule whose WAL archive is late, the Unix time up to which it has all commits;
            0 if that is not known.
    """

    app: str
    namespace: str
    data: DataFacts | None = None
    stream: WalStream | None = None
    upgrade: MajorUpgrade | None = None
    earlier_images: dict[str, ServerImage] = {}
    late_archives: dict[str, float] = {}
