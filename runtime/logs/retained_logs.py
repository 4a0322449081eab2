"""Retain the logs of removed containers for a while.

If the log's files are on this machine, they are retained as hard links, which is equally fast for any size. Other logs
must be read from the engine. That is slower, so in that case only the end of a failed task's log is retained.
"""

import os
import secrets
import shutil
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from runtime import labels
from runtime.container_access import LogLine, LogLines
from runtime.directory_listing import read_entries
from runtime.engine.base import Engine, LogFiles
from runtime.engine.docker.json_file_logs import read_json_log_files
from runtime.engine.errors import EngineError
from runtime.engine.process.logs import LogIterator, encode_log_record
from runtime.logs.removed_container import FormerContainer

log = structlog.get_logger()

MAX_LOGS = 200
MAX_FAILED = 20
"""The newest logs of failed tasks, up to this number, are deleted last, because users need them most."""
MAX_AGE_S = 24 * 3600.0
CLEAN_S = 3600.0
MAX_TOTAL_BYTES = 256 * 1024 * 1024
MAX_BYTES = 1024 * 1024
"""How much of a log's end is retained if the log must be read from the engine or copied across file systems."""
MAX_LINES = 10_000
READ_TIMEOUT_S = 10.0
"""The timeout for reading a log from the engine. After it, the container is removed without retaining its log."""
_METADATA_FILE = "about.json"
_RECORDS = "00000001.log"


class _LogMetadata(Struct, frozen=True, kw_only=True):
    """The metadata stored with a retained log, in the file `_METADATA_FILE`."""

    former: FormerContainer | None
    failed: bool = False


class _IndexEntry(Struct, frozen=True, kw_only=True):
    """The index entry of a retained log.

    `former`, the removed container's record, is None for logs of older versions.
    """

    former: FormerContainer | None
    failed: bool
    written_s: float
    size_bytes: int


class RetainedLogs:
    """The store of retained logs, with one directory for each container id.

    `namespace_of` returns the namespace of a container whose task is unknown, or None if nobody may read its log.
    """

    def __init__(
        self,
        folder: Path,
        *,
        namespace_of: Callable[[Task], str | None] = lambda task: None,
        now_s: Callable[[], float] = clock.now_s,
    ) -> None:
        self._folder = folder
        self._namespace_of = namespace_of
        self._now_s = now_s
        self._entries: dict[str, _IndexEntry] | None = None
        self._lock = trio.Lock()

    async def retain_log(
        self, engine: Engine, engine_id: str, former: FormerContainer | None = None, *, failed: str = ""
    ) -> None:
        """Store the log of a stopped container. A failure is logged, not raised.

        `failed` is the task's id if the task failed, otherwise "".
        """
        container_id = failed if former is None else former.task.id
        if former is not None:
            namespace = former.namespace or self._namespace_of(former.task)
            former = None if namespace is None else replace(former, namespace=namespace, removed_at_s=self._now_s())
        if former is None and not failed:
            return  # nobody may read it
        kept = _LogMetadata(former=former, failed=bool(failed))
        try:
            async with self._lock:
                if await trio.to_thread.run_sync(self._retain_by_hard_links, container_id, engine, engine_id, kept):
                    return
            if not failed:
                return
            with trio.fail_after(READ_TIMEOUT_S):
                lines = await _read_log_tail(engine, engine_id)
            async with self._lock:
                write = partial(_write_log_records, lines=[lines])
                await trio.to_thread.run_sync(self._store, container_id, kept, write)
        except (EngineError, OSError, trio.TooSlowError) as error:
            log.info("log_not_kept", container=container_id, reason=str(error) or type(error).__name__)

    async def run(self) -> None:
        """Delete old logs, until cancelled."""
        while True:
            async with self._lock:
                await trio.to_thread.run_sync(self._delete_logs_over_limits)
            await trio.sleep(CLEAN_S)

    def has_log(self, container_id: str) -> bool:
        return (self._folder / container_id).is_dir()

    async def former(self, *, namespace: str = "", app: str = "", container_id: str = "") -> list[FormerContainer]:
        """Return the removed containers with retained logs, for an app or job, or for `container_id`."""
        async with self._lock:
            entries = await trio.to_thread.run_sync(self._load_index)
            formers = [entry.former for entry in entries.values() if entry.former is not None]
        if container_id:
            return [former for former in formers if former.task.id == container_id]
        return [
            former
            for former in formers
            if (former.namespace, strip_namespace(former.task.app)) == (namespace, app)
            and not labels.is_side_container(former.task.id)
        ]

    def lines(
        self, container_id: str, *, tail: int | None, since_s: float | None, until_s: float | None
    ) -> AsyncIterator[LogLines]:
        """Iterate over the last `tail` lines (None for all) of a retained log between `since_s` and `until_s`.

        The log must exist.
        """
        folder = self._folder / container_id
        found = LogIterator(folder, lambda: False, tail=tail, since_s=since_s, until_s=until_s, follow=False)
        return _RetainedLines(folder, found)

    # The methods below run in a worker thread, one at a time.

    def _load_index(self) -> dict[str, _IndexEntry]:
        """Return the index of retained logs, oldest first, loading it on first use."""
        if self._entries is None:
            found = {}
            for path in self._folder.iterdir() if self._folder.is_dir() else ():
                if path.name.startswith("."):
                    shutil.rmtree(path, ignore_errors=True)
                elif path.is_dir():
                    with suppress(FileNotFoundError):
                        found[path.name] = _build_index_entry(path)
            self._entries = dict(sorted(found.items(), key=lambda item: item[1].written_s))
        return self._entries

    def _retain_by_hard_links(self, container_id: str, engine: Engine, engine_id: str, kept: _LogMetadata) -> bool:
        """Retain a log by linking its files. Returns False if the files are not accessible on this machine."""
        files = engine.log_files(engine_id)
        if not files.paths:
            return False
        try:
            self._store(container_id, kept, partial(_link_log_files, files))
        except PermissionError:
            return False
        return True

    def _store(self, container_id: str, kept: _LogMetadata, write: Callable[[Path], None]) -> None:
        """Store a log and its metadata. `write` is called with the directory in which to put the log's files."""
        entries = self._load_index()
        new, target = self._folder / f".{container_id}", self._folder / container_id
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        new.mkdir(mode=0o700)
        try:
            write(new)
            (new / _METADATA_FILE).write_bytes(msgspec.json.encode(kept))
            clock.touch(new)
        except OSError:
            shutil.rmtree(new, ignore_errors=True)
            raise
        if entries.pop(container_id, None) is not None:
            shutil.rmtree(target, ignore_errors=True)
        new.rename(target)
        entries[container_id] = _build_index_entry(target, kept)
        self._delete_logs_over_limits()

    def _delete_logs_over_limits(self) -> None:
        entries = self._load_index()
        for old in _select_for_deletion(entries, clock.expiry_s(self._now_s())):
            del entries[old]
            shutil.rmtree(self._folder / old, ignore_errors=True)


class _RetainedLines(AsyncIterator[LogLines]):
    """An iterator over a retained log, which converts Docker's file format on the first read."""

    def __init__(self, folder: Path, lines: LogIterator) -> None:
        self._folder = folder
        self._lines = lines
        self._converted = False

    async def __anext__(self) -> LogLines:
        if not self._converted:
            await trio.to_thread.run_sync(_convert, self._folder)
            self._converted = True
        return await anext(self._lines)


def _select_for_deletion(entries: dict[str, _IndexEntry], now_s: float) -> list[str]:
    """Return the logs to delete because of the count, size or age limits. `entries` must be oldest first."""
    failed = dict.fromkeys([name for name, entry in entries.items() if entry.failed][-MAX_FAILED:])
    others = [name for name in entries if name not in failed]
    size, gone = 0, []
    for number, name in enumerate([*reversed(failed), *reversed(others)]):
        size += entries[name].size_bytes
        written_s = entries[name].written_s
        age_s = now_s - written_s - clock.get_steps().delay_s(written_s)
        if number >= MAX_LOGS or size > MAX_TOTAL_BYTES or age_s > MAX_AGE_S:
            gone.append(name)
            size -= entries[name].size_bytes
    return gone


def _build_index_entry(folder: Path, kept: _LogMetadata | None = None) -> _IndexEntry:
    """Build the index entry for a log directory. Its metadata is read from disk unless given as `kept`."""
    if kept is None:
        try:
            kept = msgspec.json.decode((folder / _METADATA_FILE).read_bytes(), type=_LogMetadata)
        except OSError, msgspec.DecodeError:
            kept = _LogMetadata(former=None, failed=True)
    size = sum(status.st_size for _, status in read_entries(folder.iterdir(), Path.stat))
    return _IndexEntry(former=kept.former, failed=kept.failed, written_s=folder.stat().st_mtime, size_bytes=size)


def _link_log_files(files: LogFiles, folder: Path) -> None:
    """Hard-link a log's files into `folder`, or copy their ends if on another file system. Raises OSError."""
    for number, path in enumerate(files.paths, start=1):
        compressed = ".gz" if path.suffix == ".gz" else ""
        new = folder / (f"{number:08}.log" if files.form == "records" else f"{number:08}.json{compressed}")
        try:
            os.link(path, new)
        except FileNotFoundError:
            continue  # rotated away since it was listed
        except OSError:
            if not compressed:
                _copy_file_tail(path, new)


def _copy_file_tail(path: Path, new: Path) -> None:
    """Copy the last `MAX_BYTES` of a file, starting at a line boundary."""
    with path.open("rb") as file:
        start = max(0, os.fstat(file.fileno()).st_size - MAX_BYTES)
        if start:
            file.seek(start - 1)
            file.readline()
        new.write_bytes(file.read())


def _write_log_records(folder: Path, lines: Iterable[LogLines]) -> None:
    with (folder / _RECORDS).open("wb") as file:
        for batch in lines:
            file.write(b"".join(map(encode_log_record, batch)))


def _convert(folder: Path) -> None:
    """Convert Docker's JSON log files in `folder` into a single file in the process engine's record format."""
    paths = sorted(folder.glob("0*.json*"))
    if not paths:
        return
    new = folder / f".{secrets.token_hex(4)}"
    new.mkdir()
    try:
        _write_log_records(new, read_json_log_files(paths))
        (new / _RECORDS).replace(folder / _RECORDS)
        for path in paths:
            path.unlink(missing_ok=True)
    except FileNotFoundError:
        return  # another reader has converted them
    finally:
        shutil.rmtree(new, ignore_errors=True)


async def _read_log_tail(engine: Engine, engine_id: str) -> list[LogLine]:
    last: deque[LogLine] = deque()
    size = 0
    async with engine.logs(engine_id, tail=MAX_LINES) as batches:
        async for lines in batches:
            last += lines
            size += sum(len(line.text) for line in lines)
            while size > MAX_BYTES:
                size -= len(last.popleft().text)
    return list(last)
