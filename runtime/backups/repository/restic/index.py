"""Where each blob is. A repository may have millions, so they are in a temporary database instead of in memory."""

from __future__ import annotations

import sqlite3
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple, TypeVar

import trio

from runtime.backups.repository.restic.crypto import OVERHEAD_BYTES
from runtime.backups.repository.restic.packs import PackList, make_key, measure_pack
from runtime.volumes.backups.store import StoreError

T = TypeVar("T")
_SPOOLED_BYTES = 1 << 20
_SCHEMA = """
PRAGMA journal_mode = OFF;
CREATE TABLE blobs (key BLOB, pack INT, offset INT, length INT, size INT, PRIMARY KEY (key, pack)) WITHOUT ROWID;
CREATE TABLE needed (key BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE trees (id TEXT PRIMARY KEY, offset INT, length INT, size INT) WITHOUT ROWID;
CREATE TABLE seen (digest BLOB PRIMARY KEY, id TEXT) WITHOUT ROWID;
BEGIN;
"""


async def run_blocking(function: Callable[..., T], *arguments: object) -> T:
    """Run a function that uses an index in a worker thread. Raises StoreError for the index's errors."""
    try:
        return await trio.to_thread.run_sync(function, *arguments)
    except sqlite3.Error as error:
        raise StoreError(f"the temporary index of the backup repository, in /var/tmp, failed: {error}") from error


@dataclass(eq=False)
class Pack:
    """What is known of a pack.

    Attributes:
        size_bytes, stored_bytes: the size that it should have, and the one that it is listed with; None if it is not.
        weight: the size by which its waste is judged.
        run: the point id of the backup that uploaded it, or "".
        index_files: the stored ones that list it.
    """

    id: str
    number: int
    is_tree: bool
    size_bytes: int
    weight: int
    run: str
    stored_bytes: int | None = None
    is_marked: bool = False
    index_files: set[str] = field(default_factory=set)

    @property
    def is_sound(self) -> bool:
        return self.stored_bytes == self.size_bytes and not self.is_marked

    @property
    def is_usable(self) -> bool:
        """Whether a backup may rely on it, and restic finds it."""
        return self.is_sound and bool(self.index_files)


class Place(NamedTuple):
    """A copy of a blob. `size` is its `uncompressed_length`."""

    key: bytes
    pack: Pack
    offset: int
    length: int
    size: int

    @property
    def blob_id(self) -> str:
        return self.key[:-1].hex()

    @property
    def plain_bytes(self) -> int:
        return self.size or self.length - OVERHEAD_BYTES

    @property
    def exists(self) -> bool:
        return self.offset + self.length <= (self.pack.stored_bytes or 0)


@dataclass
class Survey:
    """How the needed blobs are stored.

    Attributes:
        weights: how much of each pack is needed. Of several copies of a blob, one counts.
        endangered: the copies of blobs that are in no usable pack.
        unknown: the number of blobs that are in no pack at all.
    """

    stored_bytes: int = 0
    weights: Counter[Pack] = field(default_factory=Counter)
    endangered: list[Place] = field(default_factory=list)
    unknown: int = 0

    @property
    def is_safe(self) -> bool:
        return not self.endangered and not self.unknown


def _rank(place: Place) -> tuple[bool, bool, str, str]:
    """Concurrent prunes should prefer the same copy."""
    return not place.pack.is_usable, not place.exists, place.pack.run, place.pack.id


class Index:
    """The methods block, and may be called from several threads. `scratch` is a directory for a temporary file."""

    def __init__(self, scratch: Path | None) -> None:
        self.packs: dict[str, Pack] = {}
        self._numbered: list[Pack] = []
        self._lock = threading.Lock()
        self._database = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        self._database.executescript(_SCHEMA)
        folder = None if scratch is None else str(scratch)
        self._spool = tempfile.SpooledTemporaryFile(_SPOOLED_BYTES, dir=folder)  # noqa: SIM115

    def close(self) -> None:
        with self._lock:
            self._database.close()
            self._spool.close()

    def add(self, listed: PackList, run: str) -> Pack:
        with self._lock:
            if (known := self.packs.get(listed.id)) is not None:
                return known
            blobs, is_tree = listed.blobs, any(each.type == "tree" for each in listed.blobs)
            weight = sum(_weigh(is_tree, each.length, each.uncompressed_length) for each in blobs)
            pack = Pack(listed.id, len(self._numbered), is_tree, measure_pack(blobs), weight, run)
            self._numbered.append(pack)
            rows = [(make_key(b.type, b.id), pack.number, b.offset, b.length, b.uncompressed_length) for b in blobs]
            self._database.executemany("INSERT OR IGNORE INTO blobs VALUES (?, ?, ?, ?, ?)", rows)
            self.packs[pack.id] = pack
            return pack

    def list_packs(self) -> list[Pack]:
        return self._numbered[:]

    def locate(self, key: bytes) -> list[Place]:
        """Return the copies of a blob, with the best one first."""
        with self._lock:
            query = "SELECT pack, offset, length, size FROM blobs WHERE key = ?"
            rows = self._database.execute(query, (key,)).fetchall()
        places = [Place(key, self._numbered[pack], offset, length, size) for pack, offset, length, size in rows]
        return places if len(places) <= 1 else sorted(places, key=_rank)

    def require(self, keys: Iterable[bytes]) -> bool:
        """Add blobs to those that `survey` is about. Returns whether any is new."""
        with self._lock:
            return self._database.executemany("INSERT OR IGNORE INTO needed VALUES (?)", zip(keys)).rowcount > 0

    def survey(self) -> Survey:
        found = Survey()
        query = "SELECT key, pack, offset, length, size FROM needed LEFT JOIN blobs USING (key) ORDER BY needed.key"
        with self._lock:
            for key, rows in groupby(self._database.execute(query), itemgetter(0)):
                places = [Place(key, self._numbered[row[1]], *row[2:]) for row in rows if row[1] is not None]
                if not places:
                    found.unknown += 1
                    continue
                best = places[0] if len(places) == 1 else min(places, key=_rank)
                found.stored_bytes += best.length
                found.weights[best.pack] += _weigh(best.pack.is_tree, best.length, best.size)
                if not best.pack.is_usable:
                    found.endangered += places
        return found

    def spool(self, data: bytes) -> int:
        """Keep bytes locally, and return their offset. Raises StoreError."""
        with self._lock:
            try:
                offset = self._spool.seek(0, 2)
                self._spool.write(data)
                self._spool.flush()
            except OSError as error:
                raise StoreError(f"a temporary file of the backup cannot be written: {error.strerror}") from error
            return offset

    def read_spooled(self, offset: int, length: int) -> bytes:
        with self._lock:
            self._spool.seek(offset)
            return self._spool.read(length)

    def keep_tree(self, tree_id: str, packed: bytes, size: int) -> None:
        """Keep a compressed tree that was written here, so that the next pass needs no network."""
        if self._find_tree(tree_id) is None:
            row = tree_id, self.spool(packed), len(packed), size
            with self._lock:
                self._database.execute("INSERT INTO trees VALUES (?, ?, ?, ?)", row)

    def _find_tree(self, tree_id: str) -> tuple[int, int, int] | None:
        with self._lock:
            rows = self._database.execute("SELECT offset, length, size FROM trees WHERE id = ?", (tree_id,)).fetchall()
        return rows[0] if rows else None

    def recall_tree(self, tree_id: str) -> tuple[bytes, int] | None:
        row = self._find_tree(tree_id)
        return None if row is None else (self.read_spooled(*row[:2]), row[2])

    def keep_digest(self, digest: bytes, blob_id: str) -> None:
        """Remember a stored blob by a digest that is faster than its id."""
        with self._lock:
            self._database.execute("INSERT OR IGNORE INTO seen VALUES (?, ?)", (digest, blob_id))

    def recall_digest(self, digest: bytes) -> str | None:
        with self._lock:
            rows = self._database.execute("SELECT id FROM seen WHERE digest = ?", (digest,)).fetchall()
        return rows[0][0] if rows else None


def _weigh(is_tree: bool, length: int, size: int) -> int:
    """How well a tree compresses is chance, since it has times and inodes. That must not decide what a prune does."""
    return size or length if is_tree else length
