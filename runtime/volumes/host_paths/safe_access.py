"""Opens host paths for backup and restore, safely against symlink attacks.

All further access goes through file descriptors, so a symlink that appears later has no effect.
"""

import errno
import os
import posixpath
import stat
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from pathlib import Path

import trio
from msgspec import Struct

from consensus.model.backup_selection import FileFilter, is_system_path, is_within, paths_overlap
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import EngineError
from runtime.portable_files import WORK_PREFIX
from runtime.volumes.results import VolumeError, VolumeUnreachable

_MAX_LINKS = 40


class ResolvedHostPath(Struct, frozen=True):
    """A resolved host path, which need not exist. The methods block and raise OSError.

    Attributes:
        parent: a path to the open file descriptor of the containing directory.
        real: the path with symlinks resolved.
        writers: the real paths to which running containers can write, by the engine's name for the mount source.
    """

    parent: Path
    real: str
    writers: dict[str, str]

    @property
    def name(self) -> str:
        return posixpath.basename(self.real)

    def is_file(self) -> bool:
        return stat.S_ISREG(os.lstat(self.parent / self.name).st_mode)

    @contextmanager
    def open_as_directory(self) -> Iterator[Path]:
        with open_directory_as_proc_path(self.parent / self.name) as directory:
            yield directory


@contextmanager
def open_directory_as_proc_path(path: Path) -> Iterator[Path]:
    """Open a directory and yield a /proc path that always refers to it. Raises OSError.

    The last component of `path` must not be a symlink.
    """
    descriptor = os.open(path, os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        # With the pid in place of `self`, the path also works in child processes such as `rm`.
        yield Path("/proc/self").resolve() / "fd" / str(descriptor)
    finally:
        os.close(descriptor)


def also_exclude_work_directory(is_excluded: FileFilter | None) -> FileFilter:
    return lambda path: posixpath.basename(path).startswith(WORK_PREFIX) or bool(is_excluded and is_excluded(path))


@contextmanager
def translate_path_errors(path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        name = posixpath.basename(str(error.filename or ""))
        at = f" (at {name!r})" if name and name != posixpath.basename(path) else ""
        raise VolumeError(f"host path {path}: {error.strerror or error}{at}") from error


class HostPathAccess:
    """Opens host paths on this node. `is_local` is whether the container engine runs on this machine."""

    def __init__(self, get_state: Callable[[], State], engine: Engine, data_dir: Path, *, is_local: bool) -> None:
        self._get_state, self._engine, self._data_dir, self._is_local = get_state, engine, data_dir, is_local

    async def check(self, path: str) -> None:
        """Raise VolumeError unless a backup can read the path."""
        async with self.open(path) as place:
            with translate_path_errors(path):
                await trio.to_thread.run_sync(_check_readable, place)

    @asynccontextmanager
    async def open(self, path: str, *, creates_parents: bool = False) -> AsyncIterator[ResolvedHostPath]:
        """Resolve and open a host path, refusing unsafe symlinks and system paths. Raises VolumeError."""
        try:
            engine_root, containers = (await self._engine.info()).data_root, await self._engine.list({})
        except EngineError as error:
            raise VolumeUnreachable(f"the container engine does not respond: {error}") from error
        if not self._is_local or (engine_root and not await trio.Path(engine_root).exists()):
            raise VolumeError(f"host path {path}: the daemon cannot see the files of the container engine's machine")
        state = self._get_state()

        def find() -> ResolvedHostPath:
            exposed = _resolve_real_paths(
                [*_list_writable_bind_sources(containers), *_list_writable_host_paths(state)]
            ).values()
            parent, real = _walk_trusted_symlinks(stack, path, exposed, creates_parents=creates_parents)
            own = (os.path.realpath(each) for each in (self._data_dir, engine_root) if each)
            if is_system_path(real) or any(paths_overlap(real, each) for each in own):
                raise VolumeError(f"host path {path}: {real} has files of the system, Hivemind or the container engine")
            return ResolvedHostPath(
                parent,
                real,
                _resolve_real_paths(_list_writable_bind_sources(e for e in containers if e.status == "running")),
            )

        with ExitStack() as stack:
            with translate_path_errors(path):
                place = await trio.to_thread.run_sync(find)
            yield place


def _check_readable(place: ResolvedHostPath) -> None:
    if not place.is_file():
        with place.open_as_directory():
            pass


def _list_writable_bind_sources(containers: Iterable[ContainerState]) -> set[str]:
    return {source for each in containers for source in each.writes if source.startswith("/")}


def _list_writable_host_paths(state: State) -> Iterator[str]:
    yield from state.list_terms(secondary_indexes.VOLUMES_BY_PATH)
    for path in state.list_terms(secondary_indexes.SPECS_BY_HOST_PATH):
        if any(
            path in state.specs[key].writable_mounts_by_source
            for key in state.get_indexed_keys(secondary_indexes.SPECS_BY_HOST_PATH, path)
        ):
            yield path


def _resolve_real_paths(paths: Iterable[str]) -> dict[str, str]:
    """Map each path to its real path, with symlinks resolved.

    Paths that resolve to ``/`` are omitted, because a container that can write there gains nothing from a symlink.
    """
    return {path: real for path in paths if "\0" not in path and (real := os.path.realpath(path)) != "/"}


def _walk_trusted_symlinks(
    stack: ExitStack, path: str, exposed: Collection[str], *, creates_parents: bool
) -> tuple[Path, str]:
    """Walk a path, following only trusted symlinks, and return its open parent directory and its real path."""
    folders, real, links = [stack.enter_context(open_directory_as_proc_path(Path("/")))], "/", 0
    waiting = list(reversed(Path(path).parts[1:]))
    while waiting:
        name = waiting.pop()
        entry = folders[-1] / name
        if name == "..":
            folders, real = folders[:-1] or folders, posixpath.dirname(real)
        elif entry.is_symlink():
            status = folders[-1].stat()
            is_shared = status.st_uid not in (0, os.geteuid()) or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
            if is_shared or any(is_within(real, each) for each in exposed):
                raise VolumeError(
                    f"host path {path}: {posixpath.join(real, name)} is a symbolic link that a container or another"
                    " user can change; mount and include its target instead"
                )
            if (links := links + 1) > _MAX_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
            target = entry.readlink()
            if target.is_absolute():
                folders, real = folders[:1], "/"
            waiting += reversed(target.parts[target.is_absolute() :])
        elif not waiting:
            return folders[-1], posixpath.join(real, name)
        else:
            if creates_parents:
                entry.mkdir(0o755, exist_ok=True)
            folders.append(stack.enter_context(open_directory_as_proc_path(entry)))
            real = posixpath.join(real, name)
    if len(folders) == 1:
        return folders[0], real
    return folders[-2], real
