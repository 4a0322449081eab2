"""The blob index of a restic repository: which pack holds each blob, and at which offset.

A repository may have millions of blobs, so the index is kept in SQLite rather than in memory. The rows are in two
tables: `saved.blobs` in the read-only file from `index_cache`, and `main.blobs` in a temporary database for the packs
that this file lacks. Saved rows count only if `load_cached_packs` has found their index file in the listing.
"""

import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple
lazy import sqlite3

import msgspec
import trio

from runtime.backups.repository.restic import index_cache
from runtime.backups.repository.restic.crypto import OVERHEAD_BYTES
from runtime.backups.repository.restic.packs import PackBlobList, compute_pack_size, join_data_blob_keys, make_blob_key
from runtime.stores.store import StoreError

_SPOOLED_BYTES = 1 << 20
_FILE_COST = 50
"""Loading an index file takes about as long as loading this many rows."""
_MAX_STALE_SHARE = 1 / 64
"""Saving rewrites all rows, so it waits until this share of the index has changed."""
_BLOBS = "blobs (key BLOB, pack INT, offset INT, length INT, size INT, PRIMARY KEY (key, pack)) WITHOUT ROWID"
_SAVED_SCHEMA = f"""
PRAGMA {{0}}.journal_mode = OFF;
PRAGMA {{0}}.synchronous = OFF;
CREATE TABLE {{0}}.{_BLOBS};
CREATE TABLE {{0}}.packs (file, file_bytes, id, number INT, is_tree, size_bytes, weight, run, blob_count);
"""
_WITH_KEYS = """
WITH RECURSIVE positions(n) AS (
    SELECT 0 WHERE length(:keys) UNION ALL SELECT n + 1 FROM positions WHERE (n + 1) * 33 < length(:keys)
), wanted AS (SELECT n, substr(:keys, n * 33 + 1, 33) AS key FROM positions)
"""
"""SQL that splits a parameter of concatenated keys into rows.

Each step of a statement releases the GIL, so a batch uses a single parameter and returns a single row.
"""
_COPIES = """
(SELECT * FROM wanted CROSS JOIN main.blobs USING (key)
UNION ALL SELECT * FROM wanted CROSS JOIN saved.blobs USING (key))
"""
_NEEDED_BLOBS = """
SELECT needed.key AS key, CASE count(a.pack) + count(b.pack) WHEN 1 THEN ifnull(a.pack, b.pack) END AS pack,
    ifnull(a.length, b.length) AS length, ifnull(a.size, b.size) AS size
FROM needed LEFT JOIN main.blobs a ON a.key = needed.key LEFT JOIN saved.blobs b ON b.key = needed.key
GROUP BY needed.key
"""
"""Selects each needed blob with its pack, or with NULL unless it has exactly one copy."""
_TOTALS = f"SELECT pack, sum(length), sum(ifnull(nullif(size, 0), length)) FROM ({_NEEDED_BLOBS}) GROUP BY pack"
_SCHEMA = f"""
PRAGMA journal_mode = OFF;
PRAGMA cache_size = -4000;
CREATE TABLE {_BLOBS};
CREATE TABLE needed (key BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE trees (id TEXT PRIMARY KEY, offset INT, length INT, size INT) WITHOUT ROWID;
CREATE TABLE seen (digest BLOB PRIMARY KEY, id TEXT) WITHOUT ROWID;
"""


async def run_index_call_in_thread[T](function: Callable[..., T], *arguments: object) -> T:
    """Run a function that uses an index in a worker thread. SQLite errors are raised as StoreError."""
    try:
        return await trio.to_thread.run_sync(function, *arguments)
    except sqlite3.Error as error:
        raise StoreError(f"the temporary index of the backup repository, in /var/tmp, failed: {error}") from error


@dataclass(eq=False, slots=True)
class Pack:
    """The index's record of one pack file.

    Attributes:
        size_bytes, stored_bytes: the expected size, and the size in the listing, which is None if the pack is not
            listed.
        weight: the size against which the pack's wasted space is measured.
        run: the point id of the backup that uploaded the pack, or "".
        index_files: the stored index files that list the pack.
    """

    id: str
    number: int
    is_tree: bool
    size_bytes: int
    weight: int
    run: str
    blob_count: int
    stored_bytes: int | None = None
    is_marked: bool = False
    index_files: tuple[str, ...] = ()

    @property
    def is_intact_and_unmarked(self) -> bool:
        return self.stored_bytes == self.size_bytes and not self.is_marked

    @property
    def is_usable(self) -> bool:
        """Whether a backup may rely on the pack: it is intact, unmarked, and listed in an index file for restic."""
        return self.is_intact_and_unmarked and bool(self.index_files)


class BlobLocation(NamedTuple):
    """The location of one copy of a blob. `size` is its `uncompressed_length`."""

    key: bytes
    pack: Pack
    offset: int
    length: int
    size: int

    @property
    def blob_id(self) -> str:
        return self.key[:-1].hex()

    @property
    def uncompressed_bytes(self) -> int:
        return self.size or self.length - OVERHEAD_BYTES

    @property
    def is_within_stored_pack(self) -> bool:
        return self.offset + self.length <= (self.pack.stored_bytes or 0)


@dataclass
class BlobUsage:
    """A summary of how the needed blobs are stored.

    Attributes:
        weights: how much of each pack is needed. If a blob has several copies, only one counts.
        endangered: the copies of blobs that are in no usable pack.
        unknown: the number of blobs that are in no pack at all.
    """

    stored_bytes: int = 0
    weights: Counter[Pack] = field(default_factory=Counter)
    endangered: list[BlobLocation] = field(default_factory=list)
    unknown: int = 0

    def add(self, pack: Pack, length: int, size: int) -> None:
        self.stored_bytes += length
        self.weights[pack] += _compute_pruning_weight(pack.is_tree, length, size)

    @property
    def are_all_in_usable_packs(self) -> bool:
        return not self.endangered and not self.unknown


def _rank_blob_copy(place: BlobLocation) -> tuple[bool, bool, str, str]:
    """Return a sort key that puts the best copy first. It is deterministic, so concurrent prunes agree."""
    return not place.pack.is_usable, not place.is_within_stored_pack, place.pack.run, place.pack.id


class BlobIndex:
    """The SQLite index of a repository's blobs. The methods block, and may be called from several threads.

    Args:
        scratch: a directory for a temporary file.

    Attributes:
        saved_files: the index files that the saved index covers.
    """

    def __init__(self, scratch: Path | None) -> None:
        self.packs: dict[str, Pack] = {}
        self.saved_files: set[str] = set()
        self._numbered: dict[int, Pack] = {}
        self._next_number = self._saved_cost = 0
        self._lock = threading.RLock()
        self._database = sqlite3.connect("", isolation_level=None, check_same_thread=False, uri=True)
        self._database.executescript(_SCHEMA)
        folder = None if scratch is None else str(scratch)
        self._spool = tempfile.SpooledTemporaryFile(_SPOOLED_BYTES, dir=folder)  # noqa: SIM115

    def close(self) -> None:
        with self._lock:
            self._database.close()
            self._spool.close()

    def attach_cached_index(self, cache: Path | None, identity: bytes) -> None:
        """Open the index that was saved with `identity` in the directory `cache`, if there is one. Call this first."""
        database = self._database
        if cache is None or not index_cache.load(
            cache, identity, lambda uri: database.execute("ATTACH ? AS saved", (uri,))
        ):
            database.executescript("ATTACH ':memory:' AS saved;" + _SAVED_SCHEMA.format("saved"))
        database.executescript("PRAGMA saved.cache_size = -4000; BEGIN")
        query = "SELECT ifnull(max(number), 0) + 1, ifnull(sum(blob_count + ?), 0) FROM saved.packs"
        ((self._next_number, self._saved_cost),) = database.execute(query, (_FILE_COST,))

    def load_cached_packs(self, sizes: Mapping[str, int]) -> dict[str, list[Pack]]:
        """Add the packs of the saved index files whose sizes match `sizes`, and return them by file."""
        files: dict[str, list[Pack]] = {}
        with self._lock:
            for name, size, pack_id, number, is_tree, *rest in self._database.execute("SELECT * FROM saved.packs"):
                if sizes.get(name) == size:
                    if (pack := self.packs.get(pack_id)) is None:
                        pack = Pack(sys.intern(pack_id), number, bool(is_tree), *rest)
                        pack.run = sys.intern(pack.run)
                        self.packs[pack.id] = self._numbered[number] = pack
                    files.setdefault(sys.intern(name), []).append(pack)
            self.saved_files.update(files)
        return files

    def save(self, cache: Path, identity: bytes, files: Mapping[str, Sequence[Pack]], sizes: Mapping[str, int]) -> None:
        """Save the contents of these index files for later operations, unless the saved index is nearly up to date."""
        costs = {False: 0, True: 0}
        for name in sizes:
            for pack in files.get(name, ()):
                costs[name in self.saved_files] += pack.blob_count + _FILE_COST
        if costs[False] + self._saved_cost - costs[True] <= self._saved_cost * _MAX_STALE_SHARE:
            return
        rows = (
            (name, size, pack.id, pack.number, pack.is_tree, pack.size_bytes, pack.weight, pack.run, pack.blob_count)
            for name, size in sizes.items()
            for pack in files.get(name, ())
        )
        with self._lock:
            self._database.commit()
            if index_cache.save(cache, identity, lambda uri: self._write_cache_database(uri, rows)):
                self.saved_files, self._saved_cost = {name for name in sizes if files.get(name)}, sum(costs.values())
            self._database.execute("BEGIN")

    def _write_cache_database(self, uri: str, packs: Iterable[tuple[object, ...]]) -> None:
        database, kept = self._database, "SELECT * FROM {}.blobs WHERE pack IN (SELECT number FROM fresh.packs)"
        database.execute("ATTACH ? AS fresh", (uri,))
        try:
            database.executescript(_SAVED_SCHEMA.format("fresh") + "BEGIN")
            with database:
                database.executemany("INSERT INTO fresh.packs VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", packs)
                database.execute(
                    f"INSERT INTO fresh.blobs {kept.format('saved')} UNION ALL {kept.format('main')} ORDER BY 1, 2"
                )
        finally:
            database.execute("DETACH fresh")

    def add(self, listed: PackBlobList, run: str) -> Pack:
        with self._lock:
            if (known := self.packs.get(listed.id)) is not None:
                # A pack that was listed before its index file is not yet attributed to a backup.
                known.run = known.run or run
                return known
            run = sys.intern(run)
            blobs, is_tree = listed.blobs, any(each.type == "tree" for each in listed.blobs)
            weight = sum(_compute_pruning_weight(is_tree, each.length, each.uncompressed_length) for each in blobs)
            pack = Pack(
                sys.intern(listed.id), self._next_number, is_tree, compute_pack_size(blobs), weight, run, len(blobs)
            )
            self._numbered[pack.number] = pack
            self._next_number += 1
            rows = [
                (make_blob_key(b.type, b.id), pack.number, b.offset, b.length, b.uncompressed_length) for b in blobs
            ]
            self._database.executemany("INSERT OR IGNORE INTO main.blobs VALUES (?, ?, ?, ?, ?)", rows)
            self.packs[pack.id] = pack
            return pack

    def list_packs(self) -> list[Pack]:
        return list(self._numbered.values())

    def locate(self, key: bytes) -> list[BlobLocation]:
        """Return all copies of a blob, best first."""
        query = "SELECT * FROM main.blobs WHERE key = :key UNION ALL SELECT * FROM saved.blobs WHERE key = :key"
        with self._lock:
            rows = self._database.execute(query, {"key": key}).fetchall()
        places = [BlobLocation(key, pack, *row[2:]) for row in rows if (pack := self._numbered.get(row[1]))]
        return places if len(places) <= 1 else sorted(places, key=_rank_blob_copy)

    def locate_in_usable_packs(self, blob_ids: Sequence[str]) -> dict[str, BlobLocation]:
        """Return the location in a usable pack of each of these data blobs that has one."""
        row = "printf('[%d,%d,%d,%d,%d]', n, pack, offset, length, size)"
        query, keys = f"{_WITH_KEYS} SELECT group_concat({row}) FROM {_COPIES}", join_data_blob_keys(blob_ids)
        with self._lock:
            ((rows,),) = self._database.execute(query, {"keys": keys})
        return {
            blob_ids[n]: BlobLocation(make_blob_key("data", blob_ids[n]), pack, offset, length, size)
            for n, number, offset, length, size in msgspec.json.decode(f"[{rows or ''}]")
            if (pack := self._numbered.get(number)) and pack.is_usable
        }

    def find_packs_holding_blobs(self, blob_ids: Sequence[str]) -> list[Pack] | None:
        """Return all packs that hold any of these data blobs, or None if a blob or one of its packs is unknown."""
        query = f"{_WITH_KEYS} SELECT count(DISTINCT n), group_concat(DISTINCT pack) FROM {_COPIES}"
        with self._lock:
            ((count, listed),) = self._database.execute(query, {"keys": join_data_blob_keys(blob_ids)})
        numbers = msgspec.json.decode(f"[{listed or ''}]")
        packs = [self._numbered[each] for each in numbers if each in self._numbered]
        return packs if (count, len(packs)) == (len(blob_ids), len(numbers)) else None

    def mark_needed(self, keys: Iterable[bytes]) -> bool:
        """Add blobs to the needed set that `survey` examines, and return whether any was new."""
        statement = f"INSERT OR IGNORE INTO needed {_WITH_KEYS} SELECT key FROM wanted"
        with self._lock:
            return self._database.execute(statement, {"keys": b"".join(keys)}).rowcount > 0

    def survey(self) -> BlobUsage:
        found = BlobUsage()
        with self._lock:
            counted = set[int]()
            totals = self._database.execute(_TOTALS).fetchall()
            for number, length, size in totals:
                if (pack := self._numbered.get(number)) is not None and pack.is_usable:
                    found.add(pack, length, size)
                    counted.add(number)
            if len(counted) == len(totals):
                return found
            for key, number in self._database.execute(f"SELECT key, pack FROM ({_NEEDED_BLOBS})"):
                if number in counted:
                    continue
                if places := self.locate(key):
                    found.add(places[0].pack, places[0].length, places[0].size)
                    if not places[0].pack.is_usable:
                        found.endangered += places
                else:
                    found.unknown += 1
        return found

    def append_to_spool(self, data: bytes) -> int:
        """Append bytes to the local spool file, and return their offset. Raises StoreError."""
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

    def cache_tree(self, tree_id: str, packed: bytes, size: int) -> None:
        """Cache a compressed tree that this backup wrote, so that the next pass needs no network."""
        if self._find_cached_tree_position(tree_id) is None:
            row = tree_id, self.append_to_spool(packed), len(packed), size
            with self._lock:
                self._database.execute("INSERT INTO trees VALUES (?, ?, ?, ?)", row)

    def _find_cached_tree_position(self, tree_id: str) -> tuple[int, int, int] | None:
        with self._lock:
            rows = self._database.execute("SELECT offset, length, size FROM trees WHERE id = ?", (tree_id,)).fetchall()
        return rows[0] if rows else None

    def get_cached_tree(self, tree_id: str) -> tuple[bytes, int] | None:
        row = self._find_cached_tree_position(tree_id)
        return None if row is None else (self.read_spooled(*row[:2]), row[2])

    def cache_digest(self, digest: bytes, blob_id: str) -> None:
        """Remember a stored blob under a digest that is faster to compute than its id."""
        with self._lock:
            self._database.execute("INSERT OR IGNORE INTO seen VALUES (?, ?)", (digest, blob_id))

    def find_blob_by_digest(self, digest: bytes) -> str | None:
        with self._lock:
            rows = self._database.execute("SELECT id FROM seen WHERE digest = ?", (digest,)).fetchall()
        return rows[0][0] if rows else None


def _compute_pruning_weight(is_tree: bool, length: int, size: int) -> int:
    """Return a blob's weight for pruning decisions: its stored length, or for a tree its uncompressed size.

    Trees contain times and inodes, so how well they compress is random, and must not affect what a prune does.
    """
    return size or length if is_tree else length
