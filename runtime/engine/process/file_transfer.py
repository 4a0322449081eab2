"""Copy files into and out of a process-engine task's directory, with the permissions of the task's user.

A task sees the host's file system, but its own files and mounted volumes are under its task directory. So the container
path ``/data`` maps to ``data`` in that directory.
"""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import anyio

from runtime.engine.errors import InvalidSpec, NoSuchFile
from runtime.engine.process.exec import ProcessExec
from runtime.engine.process.task_command import resolve_task_path
from runtime.engine.process.task_files import TaskRunConfig

_MESSAGE_BYTES = 300


@asynccontextmanager
async def open_tar_stream(run: TaskRunConfig, root: Path, path: str) -> AsyncIterator[AsyncIterator[bytes]]:
    """Stream a file or directory as a tar archive, under its base name. Raises NoSuchFile or InvalidSpec."""
    place = _resolve_path(root, path)
    if not place.is_symlink() and not place.exists():
        raise NoSuchFile(f"{path}: no such file or directory")
    if place == root:
        argv = ["tar", "-C", str(root), "-cf", "-", "."]
    elif place.is_dir():
        # Volumes are links to directories, which tar does not follow. So it packs the directory's contents, and renames
        # them. The flags leave the targets of symbolic links alone.
        name = re.sub(r"([\\&,])", r"\\\1", place.name)
        argv = ["tar", "-C", str(place), "--transform", f"flags=rh;s,^\\.,{name},", "-cf", "-", "."]
    else:
        argv = ["tar", "-C", str(place.parent), "-cf", "-", "--", place.name]
    async with _run_tar(run, argv) as tar:
        await tar.send_eof()
        yield _TarOutput(tar, path)


async def unpack(run: TaskRunConfig, root: Path, path: str, pieces: AsyncIterator[bytes]) -> None:
    """Unpack a tar archive into an existing directory. Raises NoSuchFile, InvalidSpec."""
    place = _resolve_path(root, path)
    if not place.is_dir():
        raise NoSuchFile(f"{path}: no such directory")
    async with _run_tar(run, ["tar", "-C", str(place), "-xf", "-"]) as tar:
        async for piece in pieces:
            await tar.send(piece)
        await tar.send_eof()
        async for _ in _TarOutput(tar, path):
            continue


def _resolve_path(root: Path, path: str) -> Path:
    return root if path.strip("/.") == "" and ".." not in path else resolve_task_path(root, path)


@asynccontextmanager
async def _run_tar(run: TaskRunConfig, argv: list[str]) -> AsyncIterator[ProcessExec]:
    process = ProcessExec.start(run, argv, tty=False, env={"LC_ALL": "C"})
    try:
        yield process
    finally:
        with anyio.CancelScope(shield=True):
            await process.aclose()


class _TarOutput(AsyncIterator[bytes]):
    """An iterator over the stdout of `tar`. Raises InvalidSpec at the end if `tar` failed."""

    def __init__(self, tar: ProcessExec, path: str) -> None:
        self._tar = tar
        self._path = path
        self._problem = b""

    async def __anext__(self) -> bytes:
        while (message := await self._tar.receive())[1]:
            stream, data = message
            if stream == "stdout":
                return data
            self._problem += data[: _MESSAGE_BYTES - len(self._problem)]
        if await self._tar.exit_code() != 0:
            lines = self._problem.decode(errors="replace").strip().splitlines()
            raise InvalidSpec(f"{self._path}: {lines[0] if lines else 'tar has failed'}")
        raise StopAsyncIteration
