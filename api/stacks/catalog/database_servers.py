"""Recognise the database servers in an app catalog template, and find their data directories.

This module does no I/O.
"""

import posixpath
import re
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.extensions.databases import list_command_line_words
from consensus.model.app_spec import AppSpec
from consensus.model.database import POSTGRES_IMAGES, guess_postgres_major
from consensus.model.image import repository
from runtime.engine.image_metadata import ImageFacts

_POSTGRES_HOME = "/var/lib/postgresql"
_VERSIONED_SINCE = 18
"""From this major version on, the PostgreSQL image has its `VOLUME` at `_POSTGRES_HOME`.

Each PostgreSQL version then has its own subdirectory in that volume.
"""
_OLDEST_DUMPED = 12


class DatabaseServerLayout(Struct, frozen=True):
    """The storage layout and dump support of a database server.

    Attributes:
        directory: the directory where the server writes its data.
        root: the path where the server's image expects the volume to be mounted.
        preset: the backup preset used to dump the database; None if there is no suitable preset.
        why_no_dump: why this server has no preset. Only set for kinds of server that normally have one.
        is_assumed: whether `directory` is a guess, because it depends on a version that neither the tag nor the image
            reveals.
        declares_root: whether the image is known to have a `VOLUME` at `root`.
    """

    directory: str
    root: str
    preset: Literal["postgres", "mysql", "redis"] | None = None
    why_no_dump: str = ""
    is_assumed: bool = False
    declares_root: bool = True


class _ServerPattern(Struct, frozen=True):
    """The regular expressions that recognise one kind of database server.

    They match the last part of the image name, the server's executable, and the option that sets its data directory.
    """

    images: str
    program: str
    option: str
    server: DatabaseServerLayout


_KINDS = (
    _ServerPattern(
        POSTGRES_IMAGES.pattern,
        "postgres",
        r"data[_-]directory|-D(?! */etc/)",
        DatabaseServerLayout(f"{_POSTGRES_HOME}/data", f"{_POSTGRES_HOME}/data", "postgres"),
    ),
    _ServerPattern(
        "mysql|mariadb|percona(-server)?",
        "(mysql|mariadb)d(.safe)?",
        "datadir",
        DatabaseServerLayout("/var/lib/mysql", "/var/lib/mysql", "mysql"),
    ),
    _ServerPattern("redis|valkey", "(redis|valkey)-server", "dir", DatabaseServerLayout("/data", "/data", "redis")),
    _ServerPattern("mongo(db)?", "mongod", "db[pP]ath", DatabaseServerLayout("/data/db", "/data/db")),
    _ServerPattern(
        "clickhouse(-server)?",
        "clickhouse-server",
        "path",
        DatabaseServerLayout("/var/lib/clickhouse", "/var/lib/clickhouse"),
    ),
)
_VENDORS = {
    "linuxserver/mariadb": DatabaseServerLayout("/config/databases", "/config", "mysql"),
    "timescale/timescaledb-ha": DatabaseServerLayout(
        "/home/postgres/pgdata/data", "/home/postgres/pgdata", "postgres", declares_root=False
    ),
}


def is_at_or_below(path: str, folder: str) -> bool:
    """Return whether `path` is `folder` or inside it."""
    return f"{path}/".startswith(f"{posixpath.normpath(folder).rstrip('/')}/")


def detect_database_server(app: AppSpec, image: ImageFacts, settings: str) -> DatabaseServerLayout | None:
    """Return the database server that `app` runs, or None if it runs another program.

    `settings` is the text of the app's command and configuration files.
    """
    owner, name = repository(app.image).split("/")[-2:]
    words = list_command_line_words(app)
    for kind in _KINDS:
        # A partial name match such as `zulip-postgresql` may also be a client, so it only counts if a volume holds the
        # data directory.
        is_named = re.fullmatch(kind.images, name)
        if not is_named and (kind.server.preset == "redis" or not re.search(rf"\b({kind.images})\b", name)):
            continue
        is_postgres = kind.server.preset == "postgres"
        server = _VENDORS.get(f"{owner}/{name}") or (
            _detect_postgres_layout(app, image) if is_postgres else kind.server
        )
        if owner.startswith("bitnami"):
            why = "dumps do not support Bitnami's images" if kind.server.preset else ""
            server = DatabaseServerLayout(
                f"/bitnami/{name}/data", f"/bitnami/{name}", why_no_dump=why, declares_root=False
            )
        option = re.search(
            rf"""(?:^[ \t]*|[ '"]--|-c ?| (?=-D))(?:{kind.option})[ =:'"]+(/[^\s'";]+)""", settings, re.M
        )
        if own := option[1] if option else app.env.get("PGDATA") if is_postgres else None:
            server = replace(server, directory=posixpath.normpath(own), is_assumed=False)
        starts = not words or words[0].startswith("-") or re.fullmatch(kind.program, posixpath.basename(words[0]))
        is_wrapped = re.search(rf"(^|exec |&& |; |-c |entrypoint\.sh )({kind.program})( |$)", " ".join(words), re.M)
        has_data = any(is_at_or_below(server.directory, each.mount_path) and not each.read_only for each in app.volumes)
        if has_data or (is_named and (starts or is_wrapped)):
            return server
    return None


def _detect_postgres_layout(app: AppSpec, image: ImageFacts) -> DatabaseServerLayout:
    declared = image.env.get("PG_MAJOR", "")[:2]
    major = int(declared) if declared.isdecimal() else guess_postgres_major(app.image)
    if major is None:
        # An official tag without a version number means the newest version. For other images, the template's mounts are
        # the only evidence.
        mounts = {posixpath.normpath(each.mount_path) for each in app.volumes}
        is_versioned = repository(app.image) == "docker.io/library/postgres" or _POSTGRES_HOME in mounts
    else:
        is_versioned = major >= _VERSIONED_SINCE
    root = _POSTGRES_HOME if is_versioned else f"{_POSTGRES_HOME}/data"
    usual = f"{root}/{major or _VERSIONED_SINCE}/docker" if is_versioned else root
    is_too_old = major is not None and major < _OLDEST_DUMPED
    return DatabaseServerLayout(
        posixpath.normpath(image.env.get("PGDATA") or usual),
        root,
        None if is_too_old else "postgres",
        why_no_dump=f"dumps need PostgreSQL {_OLDEST_DUMPED} or later" if is_too_old else "",
        is_assumed=major is None and "PGDATA" not in image.env,
    )
