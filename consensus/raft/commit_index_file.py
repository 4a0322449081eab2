"""The commit mark: a small file that persists the index and term of the last known committed entry.

Raft does not require this file, because a node learns the commit index from the leader. It lets a restarted node that
finds no leader apply its log up to that entry. The file may be stale, missing or corrupt; then fewer entries are
applied until there is a leader. Because it includes the term, it is honoured only if the log contains exactly that
entry, and therefore all earlier committed entries (Raft paper, section 5.3).
"""

import contextvars
import os
import struct
import threading
import time
import zlib
from pathlib import Path
from queue import SimpleQueue

import structlog
import trio

from .journal import Journal

_log = structlog.get_logger()
_BODY = struct.Struct("<QQ")
_CHECKSUM = struct.Struct("<I")
NAME = "committed"


def read_commit_mark(data_dir: Path) -> tuple[int, int]:
    """Return the index and the term of the marked entry; zeros if the file is missing or damaged."""
    try:
        data = (data_dir / NAME).read_bytes()
    except FileNotFoundError:
        return 0, 0
    body = data[: _BODY.size]
    if len(body) != _BODY.size or data[_BODY.size :] != _CHECKSUM.pack(zlib.crc32(body)):
        return 0, 0
    index, term = _BODY.unpack(body)
    return index, term


def write_commit_mark(data_dir: Path, index: int, term: int) -> None:
    """Write the commit mark durably. Blocks, and raises `OSError`.

    The file is overwritten in place, so that this works on a full disk.
    """
    body = _BODY.pack(index, term)
    descriptor = os.open(data_dir / NAME, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        os.pwrite(descriptor, body + _CHECKSUM.pack(zlib.crc32(body)), 0)
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)


class CommitMarkWriter:
    """Background writer of a running node's commit mark. Writes at most once per `pause_s`.

    It uses a dedicated thread that does not report back, because waking the event loop cost a sixth of the CPU time of
    a Raft write. A failure is logged, and the old mark stays until a retry succeeds.
    """

    def __init__(self, data_dir: Path, journal: Journal, index: int, pause_s: float) -> None:
        self._data_dir = data_dir
        self._journal = journal
        self._pause_s = pause_s
        self._index = index
        self._marks: SimpleQueue[tuple[int, int] | None] = SimpleQueue()
        """Pending (index, term) pairs. None wakes the thread for shutdown."""
        self._closing = threading.Event()
        self._is_failing = False
        context = contextvars.copy_context()
        self._thread = threading.Thread(
            target=context.run, args=(self._run_writer_thread,), name="raft-commit-mark", daemon=True
        )
        self._thread.start()

    def advance(self, commit_index: int) -> None:
        """Schedule a write of the newest entry that is both committed and durable locally. Does not block."""
        index = min(commit_index, self._journal.durable_index)
        if index > self._index and self._journal.has_index(index):
            self._index = index
            self._marks.put((index, self._journal.entry_at(index).term))

    async def aclose(self) -> None:
        """Write any pending mark immediately, and stop the thread."""
        self._closing.set()
        self._marks.put(None)
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self._thread.join)

    def _run_writer_thread(self) -> None:
        mark, next_write_s, is_last = None, 0.0, False
        while not is_last:
            # Check for shutdown before blocking: the drain loop below may have consumed the None from `aclose`.
            if mark is None and not self._closing.is_set():
                mark = self._marks.get()
            is_last = self._closing.wait(max(0.0, next_write_s - time.monotonic()))
            while not self._marks.empty():
                mark = self._marks.get() or mark
            if mark is not None and self._try_write_mark(*mark):
                mark = None
            next_write_s = time.monotonic() + self._pause_s

    def _try_write_mark(self, index: int, term: int) -> bool:
        try:
            write_commit_mark(self._data_dir, index, term)
        except OSError as error:
            if not self._is_failing:
                _log.warning("raft_commit_not_marked", error=str(error))
            self._is_failing = True
        else:
            self._is_failing = False
        return not self._is_failing
