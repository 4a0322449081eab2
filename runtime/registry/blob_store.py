"""Stores the registry's blobs on this node's disk, by digest.

A blob is written to a temporary file, which is renamed only after its digest is verified and its data is synced. A file
with its final name is therefore always complete.

All methods except `Upload.discard` block, so run them in threads.
"""

import hashlib
import os
import secrets
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import BinaryIO

import trio

from consensus import clock
from consensus.atomic_files import sync_directory
from runtime.directory_listing import list_folder, read_entries
from runtime.node.disks import measure_disk
from runtime.node.image_space import compute_min_free_bytes
from runtime.registry.digests import DIGEST, BlobError, WrongDigest, compute_digest
from runtime.registry.messages import Bytes

GRACE_PERIOD_S = 24 * 3600.0
"""Grace period before unreferenced blobs and unfinished uploads are deleted. Their image may still be uploading over a
slow link.
"""
_DISK_CHECK_INTERVAL_BYTES = 16 << 20
_FLUSH_BYTES = 8 << 20


class DiskTooFull(BlobError):
    """Storing the blob would leave less free disk space than the setting `images.min_free` requires."""


class BlobStore:
    """The blob store in `folder`.

    `min_free` returns the fraction of the disk that must stay free, or None for the default.
    """

    def __init__(self, folder: Path, min_free: Callable[[], float | None]) -> None:
        self._folder = folder / "blobs"
        self._uploads = folder / "uploads"
        self._min_free = min_free

    def path(self, digest: str) -> Path:
        """Return the blob's file path. Raises BlobError if `digest` is malformed, since it could name another file."""
        if not DIGEST.fullmatch(digest):
            raise BlobError(f"expected a digest such as sha256:…, got {digest[:80]!r}")
        return self._folder / digest.removeprefix("sha256:")

    def size(self, digest: str) -> int | None:
        """Return the blob's size in bytes, or None if it is not stored on this node."""
        try:
            return self.path(digest).stat().st_size
        except FileNotFoundError:
            return None

    def keep(self, digest: str) -> int | None:
        """Return the blob's size in bytes, or None if it is missing.

        Also restart its deletion grace period, because an incoming image needs it.
        """
        try:
            clock.touch(self.path(digest))
        except FileNotFoundError:
            return None
        return self.size(digest)

    def read(self, digest: str) -> bytes:
        """Read a whole blob into memory. Intended for small blobs. Raises FileNotFoundError."""
        return self.path(digest).read_bytes()

    def begin(self) -> Upload:
        """Start a blob upload. Raises DiskTooFull or OSError."""
        self.require_free_space(0)
        self._uploads.mkdir(mode=0o700, exist_ok=True)
        return Upload(self, self._uploads / secrets.token_hex(16))

    def store_small_blob(self, data: bytes) -> str:
        """Store a small blob, and return its digest. Raises BlobError, OSError."""
        digest = compute_digest(data)
        upload = self.begin()
        upload.write(data)
        upload.commit(digest)
        return digest

    def require_free_space(self, size_bytes: int) -> None:
        """Raise DiskTooFull if storing `size_bytes` more would leave too little free disk space."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        disk = measure_disk(self._folder)
        if disk.free - size_bytes < (minimum := compute_min_free_bytes(disk, self._min_free())):
            raise DiskTooFull(
                f"less than {int(minimum) >> 20} MiB of the disk of {self._folder} would stay free"
                f" ({disk}; setting images.min_free). Free space there, or lower that setting"
            )

    def list_blobs(self) -> Iterator[tuple[str, float]]:
        """Yield each blob's digest and the Unix time at which it was stored or last refreshed by `keep`."""
        for path, status in read_entries(list_folder(self._folder), Path.stat):
            yield f"sha256:{path.name}", status.st_mtime

    def remove(self, digests: Collection[str]) -> None:
        """Delete blobs. Readers that already have a blob open can finish reading it."""
        for digest in digests:
            self.path(digest).unlink(missing_ok=True)

    def remove_uploads(self, before_s: float) -> None:
        """Delete abandoned uploads that were last written before `before_s`."""
        for path, status in read_entries(list_folder(self._uploads), Path.stat):
            if status.st_mtime < before_s:
                path.unlink(missing_ok=True)

    def move_into_store(self, path: Path, digest: str) -> None:
        """Move a completely written file into the store under `digest`."""
        clock.touch(path)
        path.replace(self.path(digest))
        sync_directory(self._folder)


class Upload:
    """A blob upload in progress. Finish it with `commit` or `discard`."""

    def __init__(self, blobs: BlobStore, path: Path) -> None:
        self._blobs = blobs
        self._path = path
        self._file = path.open("xb", buffering=0)
        self._hash = hashlib.sha256()
        self._looked_at = 0
        self._flushed_to = 0
        self.size = 0

    def write(self, *parts: Bytes) -> None:
        """Append `parts`. Raises DiskTooFull, OSError."""
        for data in parts:
            self._write(data)

    def _write(self, data: Bytes) -> None:
        if self.size - self._looked_at >= _DISK_CHECK_INTERVAL_BYTES:
            self._looked_at = self.size
            self._blobs.require_free_space(len(data))
        view = memoryview(data)
        while view:
            view = view[self._file.write(view) or 0 :]
        self._hash.update(data)
        self.size += len(data)
        if self.size - self._flushed_to >= _FLUSH_BYTES:
            # Make the kernel start writing dirty pages now, so that `commit` has little left to wait for.
            os.posix_fadvise(
                self._file.fileno(), self._flushed_to, self.size - self._flushed_to, os.POSIX_FADV_DONTNEED
            )
            self._flushed_to = self.size

    def commit(self, digest: str) -> None:
        """Verify the digest and store the blob durably.

        Raises WrongDigest or OSError, in which case the upload is discarded.
        """
        try:
            found = f"sha256:{self._hash.hexdigest()}"
            if found != digest:
                raise WrongDigest(f"expected data with the digest {digest}, got {found}")
            os.fsync(self._file.fileno())
            self._file.close()
            self._blobs.move_into_store(self._path, digest)
        finally:
            self._remove()

    def open_for_reading(self) -> BinaryIO:
        """Open the data written so far for reading, without committing it."""
        return self._path.open("rb")

    async def discard(self) -> None:
        """Delete the unfinished file, even if the task is cancelled. Does nothing after `commit`."""
        if not self._file.closed:
            with trio.CancelScope(shield=True):
                # File systems take up to a second to free a large file.
                await trio.to_thread.run_sync(self._remove)

    def _remove(self) -> None:
        self._file.close()
        self._path.unlink(missing_ok=True)
