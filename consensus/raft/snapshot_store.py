"""Stores the Raft snapshot on disk, and transfers it from leader to follower in resumable chunks."""

import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from .durable_file import rename_durably
from .snapshot import Snapshot, SnapshotHeader, install_snapshot_file, write_snapshot


class OutgoingSnapshot:
    """An outgoing snapshot transfer. It keeps reading the same file even if a newer snapshot replaces it."""

    def __init__(self, path: Path, index: int) -> None:
        self.index = index
        self.offset = 0
        self._descriptor = os.open(path, os.O_RDONLY)
        self._size = os.fstat(self._descriptor).st_size

    def chunk(self, size_bytes: int) -> dict[str, Any]:
        """Return the message fields for the next chunk."""
        data = os.pread(self._descriptor, size_bytes, self.offset)
        return {"snapshot": self.index, "size": self._size, "offset": self.offset, "data": data}

    def close(self) -> None:
        os.close(self._descriptor)


class IncomingSnapshot:
    """An incoming snapshot transfer, written to a temporary file until it is complete."""

    def __init__(self, path: Path, index: int, size_bytes: int) -> None:
        self.index = index
        self.size_bytes = size_bytes
        self.offset = 0
        self._path = path
        self._file = open(path, "wb")  # noqa: SIM115 - stays open over many messages

    def write(self, offset: int, data: bytes) -> None:
        """Append a chunk, or ignore it if its offset is not the end of the data received so far."""
        if offset == self.offset:
            self._file.write(data)
            self.offset += len(data)

    @property
    def is_complete(self) -> bool:
        return self.offset >= self.size_bytes

    def install(self, target: Path) -> Snapshot:
        """Validate the received file, and durably install it as the snapshot `target`. Blocks.

        Raises:
            StorageDamaged: the received file is damaged.
        """
        self._file.flush()
        return install_snapshot_file(target, self._path)

    def close(self) -> None:
        # Closing flushes the buffer, which fails on a full disk. The file is deleted anyway.
        with suppress(OSError):
            self._file.close()
        self._path.unlink(missing_ok=True)


class SnapshotStore:
    """The newest snapshot file and its header."""

    def __init__(self, path: Path, header: SnapshotHeader | None) -> None:
        self.path = path
        self.header = header
        self.size_bytes = 0
        self.write_s = 0.0

    @property
    def index(self) -> int:
        return 0 if self.header is None else self.header.index

    def write(self, header: SnapshotHeader, pieces: Callable[[], Iterable[bytes]]) -> None:
        """Write a new snapshot file durably; blocks. The caller sets `self.header` afterwards, in the event loop."""
        began_s = time.monotonic()
        self.size_bytes = write_snapshot(self.path, header, pieces())
        self.write_s = time.monotonic() - began_s

    def install(self, receiving: IncomingSnapshot) -> Snapshot:
        """Make a received snapshot the newest one; see `IncomingSnapshot.install`."""
        return receiving.install(self.path)

    def install_validated_file(self, path: Path) -> None:
        """Durably install `path`, which the caller has validated, as the snapshot file. Blocks."""
        rename_durably(path, self.path)

    def begin_sending(self) -> OutgoingSnapshot | None:
        """Begin a transfer to a follower; None if there is no snapshot."""
        return None if self.header is None else OutgoingSnapshot(self.path, self.header.index)

    def begin_receiving(self, index: int, size_bytes: int) -> IncomingSnapshot:
        return IncomingSnapshot(self.path.with_name(self.path.name + ".incoming"), index, size_bytes)
