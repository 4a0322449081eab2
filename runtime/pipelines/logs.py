"""Stores the logs of the pipeline runs that this node has executed, one file per run."""

import os
from collections.abc import Collection
from pathlib import Path

import trio
from msgspec import Struct

from runtime.peers.rpc import Service

MAX_LOG_BYTES = 16 * 1024 * 1024
PART_BYTES = 256 * 1024
_MAX_LINE_LENGTH = 16 * 1024
_TRUNCATION_MESSAGE = "the log is longer than 16 MiB; the rest is not kept"


class LogChunk(Struct, frozen=True):
    """A chunk of a run's log: lines of the form ``step: text``, and the offset of the next chunk."""

    lines: list[str]
    next_offset: int


class LogRequest(Struct, frozen=True):
    run_id: str
    offset: int


READ_LOG = Service("pipeline.log", LogRequest, LogChunk, envelope="")


class RunLogs:
    """The log files of pipeline runs on this node. Each line has the form ``step: text``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    async def begin(self, run_id: str) -> None:
        """Create an empty log for the run, replacing any existing log."""
        await trio.to_thread.run_sync(self._create_empty_log, run_id)

    def _create_empty_log(self, run_id: str) -> None:
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._path(run_id).write_bytes(b"")

    def _path(self, run_id: str) -> Path:
        return self._folder / f"{run_id}.log"

    async def add(self, run_id: str, step: str, lines: Collection[str]) -> None:
        await trio.to_thread.run_sync(self._append_lines, run_id, step, lines)

    def _append_lines(self, run_id: str, step: str, lines: Collection[str]) -> None:
        with self._path(run_id).open("ab") as file:
            size = file.tell()
            if size > MAX_LOG_BYTES:
                return
            shown = (_strip_overwritten_text(line) for text in lines for line in text.split("\n"))
            text = "".join(f"{step}: {line[:_MAX_LINE_LENGTH]}\n" for line in shown).encode(errors="replace")
            file.write(text)
            if size + len(text) > MAX_LOG_BYTES:
                file.write(f"{step}: {_TRUNCATION_MESSAGE}\n".encode())

    async def read(self, run_id: str, offset: int) -> LogChunk:
        """Return a chunk of complete lines starting at `offset`, or no lines if the run has no log."""
        return await trio.to_thread.run_sync(self._read, run_id, offset)

    def _read(self, run_id: str, offset: int) -> LogChunk:
        try:
            with self._path(run_id).open("rb") as file:
                # If the run has restarted, the log may be shorter than the client's offset.
                start = offset if offset <= os.fstat(file.fileno()).st_size else 0
                file.seek(start)
                data = file.read(PART_BYTES)
        except FileNotFoundError:
            return LogChunk(lines=[], next_offset=0)
        data = data[: data.rfind(b"\n") + 1]
        return LogChunk(lines=data.decode(errors="replace").split("\n")[:-1], next_offset=start + len(data))

    async def keep_only(self, run_ids: Collection[str]) -> None:
        """Delete the logs of all runs that are not in `run_ids`."""
        await trio.to_thread.run_sync(self._delete_logs_except, run_ids)

    def _delete_logs_except(self, run_ids: Collection[str]) -> None:
        for path in self._folder.glob("*.log"):
            if path.stem not in run_ids:
                path.unlink(missing_ok=True)


def _strip_overwritten_text(line: str) -> str:
    """Return the text that a terminal would show for a line that progress bars overwrite repeatedly."""
    return line.rstrip("\r").rpartition("\r")[2]
