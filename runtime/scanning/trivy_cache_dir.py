"""Builds the temporary cache directory through which one run of Trivy finds this node's databases."""

import hashlib
import os
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
lazy import sqlite3

import trio
from msgspec import Struct


class DatabaseKind(Struct, frozen=True):
    """One of Trivy's databases. `name` is its directory name, and also appears in its command-line flags."""

    name: str
    file: str


VULNERABILITIES = DatabaseKind("db", "trivy.db")
JAVA = DatabaseKind("java-db", "trivy-java.db")
METADATA = "metadata.json"
TRIVY_CWD = "/proc/self/cwd"
"""A path to Trivy's working directory that works even though only root may enter the daemon's data directory."""
MIN_FREE_BYTES = 2 * 1024**3
"""Disk space that must remain free when an image or the Java database is copied."""
_ON_DISK = Path("/var/tmp")
"""Unlike /tmp, this is not in memory, and it is usually on the same file system as the data directory."""
_EMPTY_JAVA_INDEX = """
PRAGMA synchronous = OFF;
CREATE TABLE artifacts(id INTEGER PRIMARY KEY, group_id TEXT, artifact_id TEXT);
CREATE TABLE indices(artifact_id INTEGER, version TEXT, sha1 BLOB, archive_type TEXT);
"""
"""Schema of an empty Java index. Without an index, Trivy would reject images that contain Java archives. Source:
trivy-java-db, pkg/db/db.go.
"""
_JAVA_METADATA = (
    '{"Version": 1, "NextUpdate": "2100-01-01T00:00:00Z", "UpdatedAt": "2000-01-01T00:00:00Z",'
    ' "DownloadedAt": "2000-01-01T00:00:00Z"}'
)


@asynccontextmanager
async def create_temp_cache_dir(folder: Path, *, with_java: bool) -> AsyncIterator[Path]:
    """Yield a temporary cache directory for a Trivy process whose working directory is inside `folder`.

    The cache has the vulnerability database from `folder`, and either its Java database (if `with_java`) or an empty
    one. Raises OSError.
    """
    parent = _ON_DISK if with_java and os.access(_ON_DISK, os.W_OK) else None
    cache = Path(
        await trio.to_thread.run_sync(lambda: tempfile.mkdtemp(prefix=_make_cache_name_prefix(folder), dir=parent))
    )

    def fill() -> None:
        (cache / VULNERABILITIES.name).symlink_to(f"{TRIVY_CWD}/../{VULNERABILITIES.name}")
        java = cache / JAVA.name
        java.mkdir()
        (java / METADATA).write_text(_JAVA_METADATA)
        if with_java:
            _share_with_trivy(folder / JAVA.name / JAVA.file, java / JAVA.file)
        else:
            _write_empty_java_index(java / JAVA.file)
        for path, mode in ((java / METADATA, 0o644), (java, 0o755), (cache, 0o755)):
            path.chmod(mode)

    try:
        await trio.to_thread.run_sync(fill)
        yield cache
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(lambda: shutil.rmtree(cache, ignore_errors=True))


def remove_leftover_caches(folder: Path) -> None:
    """Remove the caches that a crash of this node's daemon has left behind."""
    for parent in {_ON_DISK, Path(tempfile.gettempdir())}:
        for cache in parent.glob(f"{_make_cache_name_prefix(folder)}*"):
            shutil.rmtree(cache, ignore_errors=True)


def _make_cache_name_prefix(folder: Path) -> str:
    """Return the name prefix of this node's caches. It is unique per node, since nodes may share a machine."""
    return f"hivemind-trivy-{hashlib.sha256(bytes(folder.absolute())).hexdigest()[:12]}-"


def _share_with_trivy(source: Path, target: Path) -> None:
    """Make `source` readable by Trivy at `target`.

    When running as root, this uses a hard link or a copy: SQLite resolves symbolic links, and the user `nobody` cannot
    enter the data directory.
    """
    if os.geteuid() != 0:
        target.symlink_to(source.absolute())
        return
    try:
        target.hardlink_to(source.resolve())
    except OSError:
        if shutil.disk_usage(target.parent).free < source.stat().st_size + MIN_FREE_BYTES:
            raise OSError(f"the disk of {target.parents[2]} is too full for a copy of the Java database") from None
        shutil.copyfile(source, target)
    target.chmod(0o644)


def _write_empty_java_index(path: Path) -> None:
    try:
        with closing(sqlite3.connect(path)) as index:
            index.executescript(_EMPTY_JAVA_INDEX)
    except sqlite3.Error as error:
        raise OSError(f"{path}: {error}") from error
    path.chmod(0o644)
