"""A server's processes and data directory as its node sees them in /proc, which needs neither a login nor the engine.

The working directory of the server's main process, the postmaster, is its data directory. A container controls that
directory, so no link in it is followed.
"""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import trio
from msgspec import Struct

from runtime.databases import settings
from runtime.engine.base import ContainerState
from runtime.volumes import browsing
from runtime.volumes.results import PathMissing, PathRefused

_SAME_START_S = 60.0
_LONGEST_FILE_BYTES = 1 << 20
_WAITING = re.compile(r" waiting for [0-9A-F]+/[0-9A-F]+\s*$")
"""The end of the title of a process whose commit waits for a standby."""
_STANDBY = re.compile(rf"^synchronous_standby_names = '{settings.PREFIX}".encode(), re.MULTILINE)
_STATUS_LINE = 7
_GONE = (psutil.Error, OSError, PathMissing, PathRefused)


class Sighting(Struct, frozen=True, kw_only=True):
    """A server that accepts clients.

    Attributes:
        names_receiver: whether its files let commits wait for one of Hivemind's receivers.
        waiters: identify the commits that wait for a standby.
    """

    names_receiver: bool
    waiters: frozenset[str] = frozenset()


class Postmaster:
    """The server in one run of a container."""

    def __init__(self) -> None:
        self._container: psutil.Process | None = None
        self._process: psutil.Process | None = None

    @property
    def is_attached(self) -> bool:
        return self._container is not None

    def attach(self, container: ContainerState) -> None:
        """Remember the container's first process, if this daemon sees it."""
        if container.pid is None:
            return
        with suppress(psutil.Error, OSError):
            first = psutil.Process(container.pid)
            # The pid is another process's if the engine is on another machine, or in another pid namespace.
            is_named = container.engine_id.encode() in Path(f"/proc/{first.pid}/cgroup").read_bytes()
            if is_named or abs(first.create_time() - (container.started_at_s or 0.0)) < _SAME_START_S:
                self._container = first

    async def find_directory(self) -> Path | None:
        """Return a path to the data directory with the container's mounts; None if the server is not seen."""
        process = await trio.to_thread.run_sync(self._find)
        return None if process is None else _locate(process)

    async def name_directory(self) -> str:
        """Return the path of the data directory in the container; "" if the server is not seen."""
        return await trio.to_thread.run_sync(self._name_directory)

    async def inspect(self) -> Sighting | None:
        """Return None unless the server is seen to accept clients."""
        return await trio.to_thread.run_sync(self._inspect)

    async def release(self) -> None:
        """Let commits go on without a receiver. Raises OSError."""
        await trio.to_thread.run_sync(self._release)

    def _find(self) -> psutil.Process | None:
        if self._process is not None and _is_postmaster(self._process):
            return self._process
        self._process = None
        with suppress(psutil.Error):
            if self._container is not None and self._container.is_running():
                self._process = next(filter(_is_postmaster, _walk(self._container)), None)
        return self._process

    def _name_directory(self) -> str:
        if (process := self._find()) is not None:
            with suppress(OSError):
                return "/" + os.path.relpath(_locate(process).readlink(), os.readlink(f"/proc/{process.pid}/root"))
        return ""

    def _inspect(self) -> Sighting | None:
        if (process := self._find()) is None:
            return None
        try:
            if _read(process, "postmaster.pid").splitlines()[_STATUS_LINE:][:1] != [b"ready   "]:
                return None
            names_receiver = any(_STANDBY.search(_read(process, name)) for name in (settings.OWN, settings.AUTOMATIC))
            return Sighting(names_receiver=names_receiver, waiters=frozenset(_list_waiters(process)))
        except _GONE:
            return None

    def _release(self) -> None:
        if (process := self._find()) is None:
            raise ProcessLookupError("the server has stopped")
        # After ALTER SYSTEM, the second file has the setting too.
        for name in (settings.OWN, settings.AUTOMATIC):
            with suppress(PathMissing, PathRefused), _open(process, name, os.O_RDWR) as file:
                # One byte makes the line a comment, so the file is valid at all times and keeps its owner.
                for match in _STANDBY.finditer(os.pread(file, _LONGEST_FILE_BYTES, 0)):
                    os.pwrite(file, b"#", match.start())
                os.fsync(file)
        try:
            process.send_signal(signal.SIGHUP)
        except psutil.Error as error:
            raise OSError(f"the server cannot be signalled: {error}") from error


def _walk(first: psutil.Process) -> Iterator[psutil.Process]:
    yield first
    yield from first.children(recursive=True)


def _locate(process: psutil.Process) -> Path:
    return Path(f"/proc/{process.pid}/cwd")


@contextmanager
def _open(process: psutil.Process, name: str, flags: int) -> Iterator[int]:
    with browsing.enter(_locate(process), []) as folder:
        file = browsing.open_regular(folder, name, name, flags)
    try:
        yield file
    finally:
        os.close(file)


def _read(process: psutil.Process, name: str) -> bytes:
    """Return a file of the data directory; nothing if there is no such regular file."""
    with suppress(PathMissing, PathRefused), _open(process, name, os.O_RDONLY) as file:
        return os.pread(file, _LONGEST_FILE_BYTES, 0)
    return b""


def _is_postmaster(process: psutil.Process) -> bool:
    """Return whether the lock file in the process's working directory has the pid that it has in its container."""
    try:
        pids = re.search(rb"^NSpid:(.*)", Path(f"/proc/{process.pid}/status").read_bytes(), re.MULTILINE)
        is_owner = pids is not None and pids[1].split()[-1:] == _read(process, "postmaster.pid").split()[:1]
        return is_owner and process.is_running()
    except _GONE:
        return False


def _list_waiters(postmaster: psutil.Process) -> Iterator[str]:
    for child in postmaster.children():
        with suppress(psutil.Error):
            if waiting := _WAITING.search(" ".join(child.cmdline())):
                yield f"{child.pid}{waiting[0]}"
