"""Inspect and signal a PostgreSQL server through /proc, without a SQL login or the container engine.

The working directory of the server's main process, the postmaster, is its data directory. The container controls that
directory, so symbolic links in it are never followed.
"""

import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import trio
from msgspec import Struct

from runtime.databases import config_files
from runtime.engine.base import ContainerState
from runtime.volumes import file_access
from runtime.volumes.results import PathMissing, PathRefused

_SAME_START_S = 60.0
_MAX_FILE_BYTES = 1 << 20
_WAITING = re.compile(r" waiting for [0-9A-F]+/[0-9A-F]+\s*$")
"""The end of the title of a process whose commit waits for a standby."""
_STANDBY = re.compile(rf"^synchronous_standby_names = '{config_files.PREFIX}".encode(), re.MULTILINE)
_STATUS_LINE = 7
_GONE = (psutil.Error, OSError, PathMissing, PathRefused)


class ObservedServer(Struct, frozen=True, kw_only=True):
    """The state of a server that accepts clients, as observed through /proc.

    Attributes:
        names_receiver: whether its configuration files make commits wait for one of Hivemind's WAL receivers.
        waiters: identifiers of the commits that are waiting for a standby.
    """

    names_receiver: bool
    waiters: frozenset[str] = frozenset()


class Postmaster:
    """Access through /proc to the PostgreSQL server of one container."""

    def __init__(self) -> None:
        self._container: psutil.Process | None = None
        self._process: psutil.Process | None = None

    @property
    def is_attached(self) -> bool:
        return self._container is not None

    def attach(self, container: ContainerState) -> None:
        """Remember the container's current init process, if it is visible to this daemon, and forget any other."""
        self._container = _find_init_process(container)

    async def find_data_directory(self) -> Path | None:
        """Return a /proc path to the data directory, as seen with the container's mounts.

        Returns None if the server process is not found.
        """
        process = await trio.to_thread.run_sync(self._find_process)
        return None if process is None else _get_proc_cwd_path(process)

    async def read_container_data_path(self) -> str:
        """Return the data directory's path inside the container, or "" if the server process is not found."""
        return await trio.to_thread.run_sync(self._read_container_data_path)

    async def inspect(self) -> ObservedServer | None:
        """Return the server's observed state, or None if it is not found or does not accept clients."""
        return await trio.to_thread.run_sync(self._inspect)

    async def release(self) -> None:
        """Comment out `synchronous_standby_names` and reload the server, to unblock commits. Raises OSError."""
        await trio.to_thread.run_sync(self._clear_standby_names)

    def _find_process(self) -> psutil.Process | None:
        if self._process is not None and _is_postmaster(self._process):
            return self._process
        self._process = None
        with suppress(psutil.Error):
            if (first := self._container) is not None and first.is_running():
                self._process = next(filter(_is_postmaster, _walk_process_tree(first)), None)
        return self._process

    def _read_container_data_path(self) -> str:
        if (process := self._find_process()) is not None:
            with suppress(OSError):
                return "/" + os.path.relpath(
                    _get_proc_cwd_path(process).readlink(), os.readlink(f"/proc/{process.pid}/root")
                )
        return ""

    def _inspect(self) -> ObservedServer | None:
        if (process := self._find_process()) is None:
            return None
        try:
            if _read_data_file(process, "postmaster.pid").splitlines()[_STATUS_LINE:][:1] != [b"ready   "]:
                return None
            names_receiver = any(
                _STANDBY.search(_read_data_file(process, name))
                for name in (config_files.HIVEMIND_CONF, config_files.AUTO_CONF)
            )
            return ObservedServer(names_receiver=names_receiver, waiters=frozenset(_list_waiting_commits(process)))
        except _GONE:
            return None

    def _clear_standby_names(self) -> None:
        if (process := self._find_process()) is None:
            raise ProcessLookupError("the server has stopped")
        # After ALTER SYSTEM, the second file has the setting too.
        for name in (config_files.HIVEMIND_CONF, config_files.AUTO_CONF):
            with suppress(PathMissing, PathRefused), _open_data_file(process, name, os.O_RDWR) as file:
                # One byte makes the line a comment, so the file is valid at all times and keeps its owner.
                for match in _STANDBY.finditer(os.pread(file, _MAX_FILE_BYTES, 0)):
                    os.pwrite(file, b"#", match.start())
                os.fsync(file)
        try:
            process.send_signal(signal.SIGHUP)
        except psutil.Error as error:
            raise OSError(f"the server cannot be signalled: {error}") from error


def _find_init_process(container: ContainerState) -> psutil.Process | None:
    if container.pid is None:
        return None
    with suppress(psutil.Error, OSError):
        first = psutil.Process(container.pid)
        # The pid belongs to an unrelated process if the engine is on another machine or in another pid namespace.
        is_named = container.engine_id.encode() in Path(f"/proc/{first.pid}/cgroup").read_bytes()
        if is_named or abs(first.create_time() - (container.started_at_s or 0.0)) < _SAME_START_S:
            return first
    return None


def _walk_process_tree(first: psutil.Process) -> Iterator[psutil.Process]:
    yield first
    yield from first.children(recursive=True)


def _get_proc_cwd_path(process: psutil.Process) -> Path:
    return Path(f"/proc/{process.pid}/cwd")


@contextmanager
def _open_data_file(process: psutil.Process, name: str, flags: int) -> Iterator[int]:
    with file_access.open_directory(_get_proc_cwd_path(process), []) as folder:
        file = file_access.open_regular_file(folder, name, name, flags)
    try:
        yield file
    finally:
        os.close(file)


def _read_data_file(process: psutil.Process, name: str) -> bytes:
    """Read a file in the data directory. Returns empty bytes if there is no such regular file."""
    with suppress(PathMissing, PathRefused), _open_data_file(process, name, os.O_RDONLY) as file:
        return os.pread(file, _MAX_FILE_BYTES, 0)
    return b""


def _is_postmaster(process: psutil.Process) -> bool:
    """Return whether `postmaster.pid` in the process's working directory holds its in-container pid."""
    try:
        pids = re.search(rb"^NSpid:(.*)", Path(f"/proc/{process.pid}/status").read_bytes(), re.MULTILINE)
        is_owner = pids is not None and pids[1].split()[-1:] == _read_data_file(process, "postmaster.pid").split()[:1]
        return is_owner and process.is_running()
    except _GONE:
        return False


def _list_waiting_commits(postmaster: psutil.Process) -> Iterator[str]:
    for child in postmaster.children():
        with suppress(psutil.Error):
            if waiting := _WAITING.search(" ".join(child.cmdline())):
                yield f"{child.pid}{waiting[0]}"
