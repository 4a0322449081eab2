"""Finds SQLite journals that would be lost when adopting a compose container.

If a database is mounted as a single file, its journals are in the container's writable layer, which is not copied.
SQLite removes them on a clean shutdown. After an unclean shutdown, the journals may hold commits that the database file
lacks, or be needed to roll back an incomplete transaction.
"""

import posixpath
import shlex
import tarfile

import trio

from consensus.model.database_data_paths import is_within
from runtime.adoption.inventory import ProjectContainer
from runtime.engine.base import Engine
from runtime.engine.errors import NoSuchFile

_SUFFIXES = ("-wal", "-journal")


async def find_unmounted_journal(engine: Engine, container: ProjectContainer) -> str:
    """Return the path of a non-empty journal outside the container's mounts, or "". Raises EngineError."""
    for mount in container.mounts:
        if mount.kind != "bind" or mount.read_only or not await trio.Path(mount.source).is_file():
            continue
        for path in (mount.target + suffix for suffix in _SUFFIXES):
            is_mounted = any(is_within(path, each.target) for each in container.mounts)
            if not is_mounted and await _is_container_file_nonempty(engine, container.engine_id, path):
                return path
    return ""


def advise_database_move(container: str, path: str) -> str:
    """Return instructions for moving a database file and its journals into a mounted folder."""
    name, (folder, command) = posixpath.basename(path), make_copy_out_command(container, path)
    return (
        f"Stop the container, run `{command}`, and copy {name}-wal and {name}-journal into"
        f" that folder too, if they exist. Give the folder to the app's user, mount ./{folder} at /db-data in the file,"
        f" make the app open /db-data/{name}, and run `docker compose up -d`"
    )


def make_copy_out_command(container: str, path: str) -> tuple[str, str]:
    """Return the name of a new folder, and the shell command that creates it and copies `path` into it.

    A new folder is used because `docker cp` would overwrite existing files.
    """
    folder = f"{container}{path.replace('/', '-')}"
    copy = shlex.join(["docker", "cp", "-a", f"{container}:{path}", folder])
    return folder, f"mkdir {shlex.quote(folder)} && {copy}"


async def _is_container_file_nonempty(engine: Engine, engine_id: str, path: str) -> bool:
    header = b""
    try:
        async with engine.read_files(engine_id, path) as chunks:
            async for chunk in chunks:
                if len(header := header + chunk) >= tarfile.BLOCKSIZE:
                    break
    except NoSuchFile:
        return False
    return tarfile.TarInfo.frombuf(header[: tarfile.BLOCKSIZE], "utf-8", "replace").size > 0
