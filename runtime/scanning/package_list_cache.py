"""An on-disk cache of the package lists of scanned images.

An image's packages never change, and matching a cached list against a newer vulnerability database takes only a tenth
of a second.
"""

import os
import zlib
from pathlib import Path

import msgspec
import trio
from msgspec import Struct

from runtime.directory_listing import read_entries

MAX_CACHED_LISTS = 500
"""Maximum number of cached lists. Each takes about 20 to 200 KB."""


class PackageList(Struct, frozen=True, kw_only=True):
    """The packages that Trivy found in an image.

    Attributes:
        document: the packages, in CycloneDX format.
        unidentified: the file names of the Java archives that Trivy could not identify.
        java_updated_at_s: when the node's Java database was published; 0 if there was none.
        first_read_at_s: when this node first read the image.
    """

    document: bytes
    unidentified: list[str]
    java_updated_at_s: float
    first_read_at_s: float

    @property
    def may_need_newer_java_db(self) -> bool:
        """Whether a newer Java database might identify more archives.

        A database that was published after the image was first read already knows the image's libraries.
        """
        return bool(self.unidentified) and self.java_updated_at_s < self.first_read_at_s


class PackageListCache:
    """An on-disk LRU cache of package lists, keyed by image digest or ID."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    async def get(self, key: str) -> PackageList | None:
        def read() -> PackageList | None:
            path = self._path(key)
            try:
                packed = path.read_bytes()
                os.utime(path)
                return msgspec.msgpack.decode(zlib.decompress(packed), type=PackageList)
            except FileNotFoundError, zlib.error, msgspec.MsgspecError:
                return None

        return await trio.to_thread.run_sync(read)

    async def put(self, key: str, packages: PackageList) -> None:
        """Store a package list, evicting the least recently used lists if the cache is full."""

        def write() -> None:
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            new = self._path(key).with_suffix(".new")
            new.write_bytes(zlib.compress(msgspec.msgpack.encode(packages)))
            new.replace(self._path(key))
            lists = sorted(read_entries(self._folder.iterdir(), os.path.getmtime), key=lambda each: -each[1])
            for old, _ in lists[MAX_CACHED_LISTS:]:
                old.unlink(missing_ok=True)

        await trio.to_thread.run_sync(write)

    def _path(self, key: str) -> Path:
        # Files without the suffix come from earlier versions, which did not record unidentified archives.
        return self._folder / f"{key.replace(':', '-')}.list"
