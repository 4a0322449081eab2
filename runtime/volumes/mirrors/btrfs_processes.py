"""Runs `btrfs send` and `btrfs receive`, connecting each program's data stream to a socket."""

import os
import re
import socket
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import IO

import trio

from runtime.system_calls import create_memory_file

_BUFFER_BYTES = 1 << 20
_MESSAGE_BYTES = 400
_ENVIRONMENT_ERRORS = (
    "No space left on device",
    "Disk quota exceeded",
    "Read-only file system",
    "Cannot allocate memory",
)
"""Errors that are not caused by the incremental stream, so a full copy would hit them too."""
_XATTR_ERROR = re.compile(
    r"ERROR: lsetxattr (?P<file>.*?) (?P<name>(?:user|trusted|security|system|btrfs)\.[^=]*)"
    r"=.* failed: (?P<cause>[^\n]*)",
    re.DOTALL,
)
"""Matches a failure to set an extended attribute. btrfs prints the value, which is user data and must be left out."""


class ProgramFailed(OSError):
    """A `btrfs` command failed. If `blames_stream` is true, a full copy may succeed where this increment did not."""

    def __init__(self, message: str, *, blames_stream: bool) -> None:
        super().__init__(message)
        self.blames_stream = blames_stream


class BtrfsProcess:
    """A running `btrfs` process. `socket` is the daemon's end of its data stream."""

    def __init__(self, verb: str, process: trio.Process, stream: trio.socket.SocketType, errors: IO[bytes]) -> None:
        self.socket = stream
        self._verb = verb
        self._process = process
        self._errors = errors

    async def finish(self) -> None:
        """Close the stream, and wait for the program to exit. Raises ProgramFailed."""
        self.socket.close()
        if not (status := await self._process.wait()):
            return
        if status < 0:
            raise ProgramFailed(f"`btrfs {self._verb}` was killed by signal {-status}", blames_stream=False)
        self._errors.seek(0)
        raise build_btrfs_error(self._verb, status, self._errors.read().decode(errors="replace"))


def build_btrfs_error(verb: str, status: int, output: str) -> ProgramFailed:
    """Build the exception for a failed `btrfs` command from its exit status and error output."""
    if (found := _XATTR_ERROR.search(output)) is not None:
        cause = found["cause"]
        text = f"the extended attribute {found['name']!r} of {found['file'][-_MESSAGE_BYTES:]!r} cannot be set: {cause}"
        if cause == _ENVIRONMENT_ERRORS[0]:
            text += (
                ". Unless the replica's pool is full, the attribute is too large: pools created since version 0.7 take"
                " about 3,900 bytes. Shorten it, or remove it with `setfattr -x`"
            )
    else:
        lines = (line for line in output.splitlines() if line and not line.startswith("Chroot to"))
        cause = "; ".join(line.removeprefix("ERROR: ") for line in lines)
        text = cause[-_MESSAGE_BYTES:] or f"status {status}"
    blames_stream = not any(words in cause for words in _ENVIRONMENT_ERRORS)
    return ProgramFailed(f"`btrfs {verb}` has failed: {text}", blames_stream=blames_stream)


def start_send(snapshot: Path, parent: Path | None) -> AbstractAsyncContextManager[BtrfsProcess]:
    """Start `btrfs send` for a snapshot, incrementally from `parent` if given. Raises OSError."""
    return _start_btrfs_process("send", [*(() if parent is None else ("-p", str(parent))), str(snapshot)])


def start_receive(folder: Path, lock: int) -> AbstractAsyncContextManager[BtrfsProcess]:
    """Start `btrfs receive` to create a snapshot in `folder`.

    The process inherits the descriptor `lock`. Raises OSError.
    """
    # Use a chroot: the stream contains paths and links chosen by apps, and the program runs as root.
    return _start_btrfs_process("receive", ["--chroot", str(folder)], inherited=(lock,))


@asynccontextmanager
async def _start_btrfs_process(
    verb: str, arguments: Sequence[str], *, inherited: Sequence[int] = ()
) -> AsyncIterator[BtrfsProcess]:
    ours, theirs = socket.socketpair()
    with trio.socket.from_stdlib_socket(ours) as stream, os.fdopen(create_memory_file("btrfs"), "rb") as errors:
        with theirs:
            for end in (ours, theirs):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
            process = await trio.lowlevel.open_process(
                ["btrfs", verb, "-q", *arguments],
                stdin=theirs if verb == "receive" else subprocess.DEVNULL,
                stdout=theirs if verb == "send" else subprocess.DEVNULL,
                stderr=errors,
                pass_fds=inherited,
                env={"PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin", "LC_ALL": "C"},
            )
        try:
            yield BtrfsProcess(verb, process, stream, errors)
        finally:
            if process.returncode is None:
                process.kill()
                # Wait for the exit, because its snapshot cannot be deleted before then.
                with trio.CancelScope(shield=True):
                    await process.wait()
