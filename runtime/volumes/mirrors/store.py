"""Stores this node's volume replication snapshots, and the record of which received ones are complete.

    <pool>/mirrors/KEY/NAME    a snapshot of the volume with that key, either taken here or received
    <pool>/mirrors/.taken-KEY  on a writer, the `lineage` record of the snapshots taken here
    <pool>/mirrors/.intact-KEY on a writer, the `continuity` record
    <pool>/mirrors/.record     the received snapshots that are complete and durable, and each volume's round

A round is a set of snapshots of one instant. Only the record proves that a received snapshot is complete, because
`btrfs receive` marks it as finished before its data is on disk. The record is a single file, so a round is recorded
atomically for all its volumes. Methods raise OSError.
"""

import errno
import fcntl
import os
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

import msgspec
import trio
from msgspec import Struct

from consensus import atomic_files
from runtime.directory_listing import read_entries
from runtime.volumes.mirrors.lag_clock import Stamp
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import StoragePool

_RECORD = ".record"
_THREADS = 16


class StoredRound(Struct, frozen=True, kw_only=True):
    """The newest complete round of one volume.

    Attributes:
        snapshot: the name of its snapshot.
        since: a local timestamp; the data was current on the writer at that time or later.
        data_at_s: the time up to which the snapshot has the writer's data, in Unix seconds by the writer's clock.
    """

    volume: str
    epoch: int
    id: str
    snapshot: str
    since: Stamp
    data_at_s: float


class ReceivedSnapshots(Struct, frozen=True):
    """The complete snapshots of one volume that a node has received, oldest first. On a writer, `round` is None."""

    snapshots: tuple[str, ...] = ()
    round: StoredRound | None = None


class _VolumeKeyLockHolder(Struct, eq=False):
    scope: trio.CancelScope
    done: trio.Event


class MirrorStore:
    """Manages the replication snapshots in the storage pool.

    Call `take_ownership` on a key before changing its snapshots.

    Attributes:
        received: the record of completely received snapshots, by volume key; empty before `open`. Its timestamps may be
            newer than those on disk.
    """

    def __init__(self, pool: StoragePool) -> None:
        self.pool = pool
        self.received: Mapping[str, ReceivedSnapshots] = {}
        self._is_open = False
        self._threads = trio.CapacityLimiter(_THREADS)
        self._record_lock = trio.Lock()
        self._sync_lock = trio.Lock()
        self._synced_at_s = -float("inf")
        self._holders: dict[str, _VolumeKeyLockHolder] = {}
        self._pins: Counter[Path] = Counter()

    async def open(self) -> None:
        """Open the pool, and load the record. May also raise PoolUnavailable."""
        if self._is_open:
            return
        await self.pool.open()
        async with self._record_lock:
            if not self._is_open:
                self.received = await self.run_blocking(_read_received_snapshots, self.get_folder(_RECORD))
                self._is_open = True

    async def run_blocking[*Arguments, T](self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Call a function in this store's own thread pool, so that a slow disk cannot starve Raft of threads."""
        return await trio.to_thread.run_sync(function, *arguments, limiter=self._threads)

    def get_folder(self, key: str) -> Path:
        return self.pool.root / "mirrors" / key

    def get_round(self, key: str) -> StoredRound | None:
        return self.received.get(key, ReceivedSnapshots()).round

    async def read_lineage_record(self, key: str) -> dict[str, int]:
        try:
            text = await self.run_blocking(self._get_lineage_path(key).read_bytes)
            return msgspec.json.decode(text, type=dict[str, int])
        except FileNotFoundError:
            return {}
        except msgspec.DecodeError as error:
            raise OSError(
                errno.EBADMSG, f"the sync history is damaged: {error}", str(self._get_lineage_path(key))
            ) from error

    async def write_lineage_record(self, key: str, taken: Mapping[str, int]) -> None:
        await self.run_blocking(atomic_files.write, self._get_lineage_path(key), msgspec.json.encode(taken))

    def _get_lineage_path(self, key: str) -> Path:
        return self.get_folder(f".taken-{key}")

    def get_continuity_path(self, key: str) -> Path:
        return self.get_folder(f".intact-{key}")

    async def list_keys(self) -> list[str]:
        """Return the keys that have a directory."""
        names = await self.run_blocking(os.listdir, self.get_folder(""))
        return sorted(name for name in names if not name.startswith("."))

    @asynccontextmanager
    async def take_ownership(self, keys: Collection[str]) -> AsyncIterator[None]:
        """Take exclusive ownership of the keys for the block.

        This cancels the block of any earlier holder, and a later holder may cancel this one.
        """
        while earlier := next((self._holders[key] for key in keys if key in self._holders), None):
            earlier.scope.cancel()
            await earlier.done.wait()
        holder = _VolumeKeyLockHolder(trio.CancelScope(), trio.Event())
        self._holders.update(dict.fromkeys(keys, holder))
        try:
            with holder.scope:
                yield
        finally:
            for key in keys:
                del self._holders[key]
            holder.done.set()

    @contextmanager
    def pin(self, snapshots: Iterable[Path]) -> Iterator[None]:
        """Protect snapshots from `prune` for the duration of the block."""
        pins = Counter(snapshots)
        self._pins += pins
        try:
            yield
        finally:
            self._pins -= pins

    async def sync(self, not_before_s: float) -> float:
        """Make all writes to the pool before `not_before_s` durable, and return the time up to which they are.

        Times use trio's clock. Callers share a sync, since each sync commits the writes of all volumes.
        """
        async with self._sync_lock:
            if self._synced_at_s < not_before_s:
                began_s = trio.current_time()
                await self.run_blocking(btrfs.sync, self.pool.root)
                self._synced_at_s = began_s
            return self._synced_at_s

    async def prune_partial_and_list(self, key: str) -> list[str]:
        """Delete partly received snapshots, and return the names of the complete ones, oldest first."""
        folder, entry = self.get_folder(key), self.received.get(key, ReceivedSnapshots())
        pinned = [path.name for path in self._pins if path.parent == folder]
        whole = await self.run_blocking(_delete_partial_snapshots, folder, (*entry.snapshots, *pinned))
        await self._remove_from_record(key, set(entry.snapshots) - set(whole))
        return whole

    async def record(self, rounds: Mapping[str, StoredRound], kept: Mapping[str, Collection[str]]) -> None:
        """Record a received round, given by volume key. Its snapshots must already be durable.

        Of the earlier snapshots, only those in `kept` stay in the record.
        """
        changes: dict[str, ReceivedSnapshots | None] = {}
        for key, held in rounds.items():
            earlier = self.received.get(key, ReceivedSnapshots()).snapshots
            names = [name for name in earlier if name in kept[key] and name != held.snapshot]
            changes[key] = ReceivedSnapshots((*names, held.snapshot), held)
        await self._write_record_changes(changes)

    def refresh_round_timestamps(self, rounds: Mapping[str, StoredRound]) -> None:
        """Update the recorded rounds' timestamps in memory only. After a restart, the rounds look older again."""
        fresh = {key: ReceivedSnapshots(self.received[key].snapshots, held) for key, held in rounds.items()}
        self.received = {**self.received, **fresh}

    async def drop_rounds(self, keys: Iterable[str]) -> None:
        """Stop reporting the rounds of `keys`, after this node has become their writer.

        The snapshots are kept as parents for incremental sends.
        """
        if changes := {key: ReceivedSnapshots(self.received[key].snapshots) for key in keys if self.get_round(key)}:
            await self._write_record_changes(changes)

    async def prune(self, key: str, kept: Collection[str]) -> None:
        """Delete all snapshots of a key except `kept`, pinned snapshots and the recorded round."""
        folder, held = self.get_folder(key), self.get_round(key)
        names = await self.run_blocking(os.listdir, folder)
        spared = {*kept, *([] if held is None else [held.snapshot])}
        doomed = [name for name in names if name not in spared and not self._pins[folder / name]]
        await self._remove_from_record(key, doomed)
        for name in doomed:
            await self.run_blocking(btrfs.delete_subvolume, folder / name)

    async def remove(self, key: str) -> bool:
        """Delete everything stored under a key. Return False, without changes, if a snapshot is pinned."""
        folder = self.get_folder(key)
        if any(pinned.parent == folder for pinned in self._pins):
            return False
        if key in self.received:
            # Clear the round in memory first, so that no PREPARE starts while the record is being written.
            self.received = {**self.received, key: ReceivedSnapshots()}
            await self._write_record_changes({key: None})
        for path in (self._get_lineage_path(key), self.get_continuity_path(key)):
            await self.run_blocking(path.unlink, True)
        await self.run_blocking(_remove_snapshot_folder, folder)
        return True

    async def _remove_from_record(self, key: str, names: Collection[str]) -> None:
        """Remove snapshots from the record, so that a later one with the same name is not assumed to be complete."""
        entry = self.received.get(key, ReceivedSnapshots())
        if any(name in names for name in entry.snapshots):
            held = None if entry.round is None or entry.round.snapshot in names else entry.round
            await self._write_record_changes(
                {key: ReceivedSnapshots(tuple(name for name in entry.snapshots if name not in names), held)}
            )

    async def _write_record_changes(self, changes: Mapping[str, ReceivedSnapshots | None]) -> None:
        def merge() -> dict[str, ReceivedSnapshots]:
            return {key: entry for key, entry in {**self.received, **changes}.items() if entry is not None}

        async with self._record_lock:
            await self.run_blocking(atomic_files.write, self.get_folder(_RECORD), msgspec.json.encode(merge()))
            self.received = merge()


@contextmanager
def lock_folder(folder: Path) -> Iterator[int]:
    """Lock a key's directory, and yield the descriptor for `btrfs receive`, which may outlive the daemon."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OSError(errno.EBUSY, "an earlier `btrfs receive` is still running", str(folder)) from None
        yield descriptor
    finally:
        os.close(descriptor)


def _read_received_snapshots(path: Path) -> dict[str, ReceivedSnapshots]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, ReceivedSnapshots])
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise OSError(errno.EBADMSG, f"the list of replicas is damaged: {error}", str(path)) from error


def _delete_partial_snapshots(folder: Path, recorded: Collection[str]) -> list[str]:
    if not folder.exists():
        folder.mkdir()
    whole: dict[str, int] = {}
    with lock_folder(folder):
        for path, info in read_entries(folder.iterdir(), btrfs.read_info):
            if info.read_only and (path.name in recorded or not info.received_uuid):
                whole[path.name] = info.otransid
            else:
                btrfs.delete_subvolume(path)
    return sorted(whole, key=whole.__getitem__)


def _remove_snapshot_folder(folder: Path) -> None:
    if folder.exists():
        for path in folder.iterdir():
            with suppress(FileNotFoundError):
                btrfs.delete_subvolume(path)
        folder.rmdir()
        btrfs.sync(folder.parent)
