"""This node's snapshots for rounds, and its record of the received ones.

    <pool>/mirrors/KEY/NAME    a snapshot of the volume with that key: taken here, or received
    <pool>/mirrors/.taken-KEY  on a writer, what `lineage` remembers of the snapshots that were taken here
    <pool>/mirrors/.intact-KEY on a writer, what `continuity` remembers
    <pool>/mirrors/.record     the received snapshots that are complete and durable, and the round of each volume

Only the record tells that a received snapshot is whole: `btrfs receive` marks it as complete before its data is on the
disk. The record is one file, so a round is recorded for all its volumes or for none. Methods raise OSError.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import TypeVar, TypeVarTuple

import msgspec
import trio
from msgspec import Struct

from consensus import durable
from runtime.folders import read_entries
from runtime.volumes.mirrors.stamps import Stamp
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import StoragePool

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

_RECORD = ".record"
_THREADS = 16


class HeldRound(Struct, frozen=True, kw_only=True):
    """The newest complete round of one volume.

    Attributes:
        snapshot: the name of its snapshot.
        since: the writer had this data at that moment, or later.
        data_at_s: as in MirrorStatus.
    """

    volume: str
    epoch: int
    id: str
    snapshot: str
    since: Stamp
    data_at_s: float


class Received(Struct, frozen=True):
    """The complete snapshots that a node has received of one volume, oldest first. A writer has no `round`."""

    snapshots: tuple[str, ...] = ()
    round: HeldRound | None = None


class _Holder(Struct, eq=False):
    scope: trio.CancelScope
    done: trio.Event


class MirrorStore:
    """Whoever changes the snapshots of a key must `hold` it.

    Attributes:
        received: the record by key; empty before `open`. Its stamps may be newer than those on the disk.
    """

    def __init__(self, pool: StoragePool) -> None:
        self.pool = pool
        self.received: Mapping[str, Received] = {}
        self._is_open = False
        self._threads = trio.CapacityLimiter(_THREADS)
        self._record_lock = trio.Lock()
        self._sync_lock = trio.Lock()
        self._synced_at_s = -float("inf")
        self._holders: dict[str, _Holder] = {}
        self._pins: Counter[Path] = Counter()

    async def open(self) -> None:
        """Open the pool, and read the record. Raises PoolUnavailable, too."""
        if self._is_open:
            return
        await self.pool.open()
        async with self._record_lock:
            if not self._is_open:
                self.received = await self.run_blocking(_read_record, self.get_folder(_RECORD))
                self._is_open = True

    async def run_blocking(self, function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Call a function in a thread. Many groups on a slow disk must not take the threads that Raft syncs with."""
        return await trio.to_thread.run_sync(function, *arguments, limiter=self._threads)

    def get_folder(self, key: str) -> Path:
        return self.pool.root / "mirrors" / key

    def get_round(self, key: str) -> HeldRound | None:
        return self.received.get(key, Received()).round

    async def read_taken(self, key: str) -> dict[str, int]:
        try:
            text = await self.run_blocking(self._locate_taken(key).read_bytes)
            return msgspec.json.decode(text, type=dict[str, int])
        except FileNotFoundError:
            return {}
        except msgspec.DecodeError as error:
            raise OSError(
                errno.EBADMSG, f"the sync history is damaged: {error}", str(self._locate_taken(key))
            ) from error

    async def write_taken(self, key: str, taken: Mapping[str, int]) -> None:
        await self.run_blocking(durable.write, self._locate_taken(key), msgspec.json.encode(taken))

    def _locate_taken(self, key: str) -> Path:
        return self.get_folder(f".taken-{key}")

    def locate_intact(self, key: str) -> Path:
        return self.get_folder(f".intact-{key}")

    async def list_keys(self) -> list[str]:
        """Return the keys that have a directory."""
        names = await self.run_blocking(os.listdir, self.get_folder(""))
        return sorted(name for name in names if not name.startswith("."))

    @asynccontextmanager
    async def hold(self, keys: Collection[str]) -> AsyncIterator[None]:
        """Have the keys alone. The block of an earlier holder is cancelled, as this one may be by the next."""
        while earlier := next((self._holders[key] for key in keys if key in self._holders), None):
            earlier.scope.cancel()
            await earlier.done.wait()
        holder = _Holder(trio.CancelScope(), trio.Event())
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
        """Keep `prune` from deleting snapshots."""
        pins = Counter(snapshots)
        self._pins += pins
        try:
            yield
        finally:
            self._pins -= pins

    async def sync(self, not_before_s: float) -> float:
        """Make all writes to the pool before a time durable, and return that time, by trio's clock.

        Callers share a sync, since each one commits the writes of all volumes.
        """
        async with self._sync_lock:
            if self._synced_at_s < not_before_s:
                began_s = trio.current_time()
                await self.run_blocking(btrfs.sync, self.pool.root)
                self._synced_at_s = began_s
            return self._synced_at_s

    async def list_whole(self, key: str) -> list[str]:
        """Delete what was half received, and return the names of the other snapshots, oldest first."""
        folder, entry = self.get_folder(key), self.received.get(key, Received())
        pinned = [path.name for path in self._pins if path.parent == folder]
        whole = await self.run_blocking(_remove_unfinished, folder, (*entry.snapshots, *pinned))
        await self._forget(key, set(entry.snapshots) - set(whole))
        return whole

    async def record(self, rounds: Mapping[str, HeldRound], kept: Mapping[str, Collection[str]]) -> None:
        """Record a round by its volumes' keys. Its snapshots must be durable. Of earlier ones, `kept` stay recorded."""
        changes: dict[str, Received | None] = {}
        for key, held in rounds.items():
            earlier = self.received.get(key, Received()).snapshots
            names = [name for name in earlier if name in kept[key] and name != held.snapshot]
            changes[key] = Received((*names, held.snapshot), held)
        await self._write(changes)

    def refresh(self, rounds: Mapping[str, HeldRound]) -> None:
        """Note newer times for the recorded rounds, without a write. After a restart the rounds seem older again."""
        fresh = {key: Received(self.received[key].snapshots, held) for key, held in rounds.items()}
        self.received = {**self.received, **fresh}

    async def drop_rounds(self, keys: Iterable[str]) -> None:
        """Stop reporting rounds, on a node that has become their writer. The snapshots stay, as parents."""
        if changes := {key: Received(self.received[key].snapshots) for key in keys if self.get_round(key)}:
            await self._write(changes)

    async def prune(self, key: str, kept: Collection[str]) -> None:
        """Delete all snapshots but `kept`, the pinned ones, and the recorded round."""
        folder, held = self.get_folder(key), self.get_round(key)
        names = await self.run_blocking(os.listdir, folder)
        spared = {*kept, *([] if held is None else [held.snapshot])}
        doomed = [name for name in names if name not in spared and not self._pins[folder / name]]
        await self._forget(key, doomed)
        for name in doomed:
            await self.run_blocking(btrfs.delete_subvolume, folder / name)

    async def remove(self, key: str) -> bool:
        """Delete all that this node has under a key. Returns False, and changes nothing, while a snapshot is pinned."""
        folder = self.get_folder(key)
        if any(pinned.parent == folder for pinned in self._pins):
            return False
        if key in self.received:
            # PREPARE must not begin while the record is written.
            self.received = {**self.received, key: Received()}
            await self._write({key: None})
        for path in (self._locate_taken(key), self.locate_intact(key)):
            await self.run_blocking(path.unlink, True)
        await self.run_blocking(_remove_folder, folder)
        return True

    async def _forget(self, key: str, names: Collection[str]) -> None:
        """Take snapshots off the record. One of the same name may arrive later, and must not count as whole at once."""
        entry = self.received.get(key, Received())
        if any(name in names for name in entry.snapshots):
            held = None if entry.round is None or entry.round.snapshot in names else entry.round
            await self._write({key: Received(tuple(name for name in entry.snapshots if name not in names), held)})

    async def _write(self, changes: Mapping[str, Received | None]) -> None:
        def merge() -> dict[str, Received]:
            return {key: entry for key, entry in {**self.received, **changes}.items() if entry is not None}

        async with self._record_lock:
            await self.run_blocking(durable.write, self.get_folder(_RECORD), msgspec.json.encode(merge()))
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


def _read_record(path: Path) -> dict[str, Received]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, Received])
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise OSError(errno.EBADMSG, f"the list of replicas is damaged: {error}", str(path)) from error


def _remove_unfinished(folder: Path, recorded: Collection[str]) -> list[str]:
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


def _remove_folder(folder: Path) -> None:
    if folder.exists():
        for path in folder.iterdir():
            with suppress(FileNotFoundError):
                btrfs.delete_subvolume(path)
        folder.rmdir()
        btrfs.sync(folder.parent)
