"""A small file that names the newest entry of the log that this node knows to be committed.

Raft does not need it: a node learns the commit index from the leader. With it, a node that finds no leader after a
restart can apply its log up to that entry. The file may lag behind, and it may be missing or damaged; then fewer
entries are applied without a leader. It has the entry's term, too, so it counts only for a log that has this very
entry, and therefore all earlier committed ones (Raft paper, section 5.3).
"""

from __future__ import annotations

import os
import struct
import zlib
from pathlib import Path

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
    """Write the mark durably, and in place, so that a full disk has room for it. Blocks; raises OSError."""
    body = _BODY.pack(index, term)
    descriptor = os.open(data_dir / NAME, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        os.pwrite(descriptor, body + _CHECKSUM.pack(zlib.crc32(body)), 0)
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)


class CommitMark:
    """Moves the mark of a running node.

    Attributes:
        index: the log index that is marked.
    """

    def __init__(self, data_dir: Path, journal: Journal, index: int) -> None:
        self._data_dir = data_dir
        self._journal = journal
        self._is_failing = False
        self.index = index

    async def advance(self, commit_index: int) -> None:
        """Mark the newest committed entry that is on this node's disk. A failure is logged; the old mark stays."""
        index = min(commit_index, self._journal.durable_index)
        if index <= self.index or not self._journal.holds(index):
            return
        try:
            await trio.to_thread.run_sync(write_commit_mark, self._data_dir, index, self._journal.at(index).term)
        except OSError as error:
            if not self._is_failing:
                _log.warning("raft_commit_not_marked", error=str(error))
            self._is_failing = True
        else:
            self.index, self._is_failing = index, False
