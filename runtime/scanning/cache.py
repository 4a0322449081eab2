"""Makes the cache directory of one run of Trivy, in which it finds this node's databases."""

from __future__ import annotations

import hashlib
import os
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import trio
from msgspec import Struct


class DatabaseKind(Struct, frozen=True):
    """A database of Trivy. `name` is its folder, and a part of the flags that concern it."""

    name: str
    file: str


VULNERABILITIES = DatabaseKind("db", "trivy.db")
JAVA = DatabaseKind("java-db", "trivy-java.db")
METADATA = "metadata.json"
HERE = "/proc/self/cwd"
"""Trivy's working directory, which it reaches so although only root may enter the daemon's data-dir."""
SPARED_BYTES = 2 * 1024**3
"""Of the disk, which is left free when an image or the Java database is copied to it."""
_ON_DISK = Path("/var/tmp")
"""Unlike /tmp it is not in memory, and it mostly shares its file system with the data-dir."""
_EMPTY_JAVA_INDEX = """
PRAGMA synchronous = OFF;
CREATE TABLE artifacts(id INTEGER PRIMARY KEY, group_id TEXT, artifact_id TEXT);
CREATE TABLE indices(artifact_id INTEGER, version TEXT, sha1 BLOB, archive_type TEXT);
"""
"""Without an index, Trivy would refuse images with Java archives. Source: trivy-java-db, pkg/db/db.go."""
_JAVA_METADATA = (
    '{"Version": 1, "NextUpdate": "2100-01-01T00:00:00Z", "UpdatedAt": "2000-01-01T00:00:00Z",'
    ' "DownloadedAt": "2000-01-01T00:00:00Z"}'
)


@asynccontextmanager
async def open_cache(folder: Path, *, with_java: bool) -> AsyncIterator[Path]:
    """Yield a cache for a Trivy that works in a directory of `folder`. Raises OSError.

    It has the vulnerability database of `folder`, and its Java database or an empty one.
    """
    parent = _ON_DISK if with_java and os.access(_ON_DISK, os.W_OK) else None
    cache = Path(await trio.to_thread.run_sync(lambda: tempfile.mkdtemp(prefix=_make_prefix(folder), dir=parent)))

    def fill() -> None:
        (cache / VULNERABILITIES.name).symlink_to(f"{HERE}/../{VULNERABILITIES.name}")
        java = cache / JAVA.name
        java.mkdir()
        (java / METADATA).write_text(_JAVA_METADATA)
        if with_java:
            _share(folder / JAVA.name / JAVA.file, java / JAVA.file)
        else:
            _write_empty_index(java / JAVA.file)
        for path, mode in ((java / METADATA, 0o644), (java, 0o755), (cache, 0o755)):
            path.chmod(mode)

    try:
        await trio.to_thread.run_sync(fill)
        yield cache
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(lambda: shutil.rmtree(cache, ignore_errors=True))


def remove_caches(folder: Path) -> None:
    """Remove the caches that a crash of this node's daemon has left behind."""
    for parent in {_ON_DISK, Path(tempfile.gettempdir())}:
        for cache in parent.glob(f"{_make_prefix(folder)}*"):
            shutil.rmtree(cache, ignore_errors=True)


def _make_prefix(folder: Path) -> str:
    """Return the start of the names of this node's caches. A machine may have several nodes."""
    return f"hivemind-trivy-{hashlib.sha256(bytes(folder.absolute())).hexdigest()[:12]}-"


def _share(source: Path, target: Path) -> None:
    """Make `source` readable at `target`. SQLite resolves symbolic links, and `nobody` may not enter the data-dir."""
    if os.geteuid() != 0:
        target.symlink_to(source.absolute())
        return
    try:
        target.hardlink_to(source.resolve())
    except OSError:
        if shutil.disk_usage(target.parent).free < source.stat().st_size + SPARED_BYTES:
            raise OSError(f"the disk of {target.parents[2]} is too full for a copy of the Java database") from None
        shutil.copyfile(source, target)
    target.chmod(0o644)


def _write_empty_index(path: Path) -> None:
    import sqlite3

    try:
        with closing(sqlite3.connect(path)) as index:
            index.executescript(_EMPTY_JAVA_INDEX)
    except sqlite3.Error as error:
        raise OSError(f"{path}: {error}") from error
    path.chmod(0o644)
