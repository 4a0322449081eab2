"""Stores inventories: authenticated, numbered lists of what one cluster retains in a backup repository.

A listing cannot show what is absent, so a repository counts as complete only if everything in its newest inventory is
readable; see `runtime.backups.completeness`. Inventories are in a folder of their own, which sorts before `clusters`.
So they outlast the loss of a cluster's folder, and a copy of a live repository usually takes them first.

An inventory is never overwritten, because its name has a random part. Writers take no lock: each inventory names those
that its writer has seen, and readers merge all that no other has seen. A prune *releases* a point or state before it
deletes it. The release is stored, because a concurrent writer may still list the object.
"""

import re
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from runtime.backups.repository.encrypted_store import EncryptedStore
from runtime.backups.repository.errors import ObjectLost, RepositoryDamaged
from runtime.backups.repository.object_names import make_state_name
from runtime.databases.wal_catalog import History
from runtime.stores.retries import ignore_rejected_write

INVENTORIES = "0-inventories"
KEPT = 32
"""The number of inventories that a prune keeps, and that an inventory names as seen. It supersedes all older ones."""
_NAME = re.compile(r"([0-9]{10,20})-[0-9a-f]{12}")


class ListedPoint(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A recovery point in an inventory. The other fields are those of its manifest.

    Attributes:
        is_expired: whether retention lets a prune delete it. Versions before 0.9.0 do that without an inventory.
    """

    stack: str
    id: str
    at_s: float
    sequence: int = 0
    complete: bool = True
    is_expired: bool = False

    @property
    def key(self) -> str:
        return make_point_key(self.stack, self.id)


class ListedWal(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One history of a database's WAL archive in an inventory.

    Attributes:
        ranges: the timeline, start and end of each stretch of archived WAL, in order.
        until_ms: the Unix time of the last archived commit.
        bases, forks: the object names of the base backup entries and timeline forks.
    """

    stack: str
    volume: str
    history: History
    ranges: tuple[tuple[int, int, int], ...] = ()
    until_ms: int = 0
    bases: tuple[str, ...] = ()
    forks: tuple[str, ...] = ()

    @property
    def key(self) -> str:
        return f"{self.stack}/{self.volume}/{self.history.name('wal')}"

    @property
    def position(self) -> tuple[int, int]:
        """The timeline and position up to which the WAL is archived."""
        return max(((timeline, end) for timeline, _, end in self.ranges), default=(0, 0))


class Predecessor(Struct, frozen=True):
    """The cluster from which a cluster was restored, and the number of its inventory; 0 if it had none."""

    cluster: str
    number: int


class Inventory(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What one cluster retains in a backup repository.

    Attributes:
        at_s: the Unix time at which the repository was listed.
        states_s: the Unix times of the saved states, last written first.
        released: when each point or state was released for deletion, by its key.
        seen: the names of the newest inventories that the writer has merged into this one.
    """

    number: int = 0
    at_s: float = 0.0
    points: tuple[ListedPoint, ...] = ()
    states_s: tuple[float, ...] = ()
    wal: tuple[ListedWal, ...] = ()
    predecessor: Predecessor | None = None
    released: dict[str, float] = {}
    seen: tuple[str, ...] = ()

    def lists_point(self, stack: str, point_id: str) -> bool:
        return any((each.stack, each.id) == (stack, point_id) for each in self.points)

    def without_released(self) -> Inventory:
        return replace(
            self,
            points=tuple(each for each in self.points if each.key not in self.released),
            states_s=tuple(each for each in self.states_s if make_state_name(each) not in self.released),
        )


class NewestInventory(Struct, frozen=True):
    """The result of reading a cluster's newest inventory.

    Attributes:
        inventory: the newest readable one, merged with those of concurrent writers; None if there is none.
        errors: why newer ones cannot be read.
        names: all listed inventories, newest first.
    """

    inventory: Inventory | None
    errors: list[str]
    names: list[str]


def make_point_key(stack: str, point_id: str) -> str:
    return f"{stack}.{point_id}"


def merge_state_times(listed_s: Sequence[float], others_s: Sequence[float]) -> list[float]:
    """Return the times of both lists of states, which are ordered last written first, in that order."""
    merged = list(listed_s)
    place = next((i for i, each in enumerate(merged) if others_s and each <= others_s[0]), len(merged))
    for at_s in others_s:
        if at_s not in merged:
            merged.insert(place, at_s)
        place = merged.index(at_s) + 1
    return merged


def _merge(newer: Inventory, other: Inventory) -> Inventory:
    """Merge the inventories of two writers of which neither has seen the other's."""
    points = {each.key: each for each in sorted((*other.points, *newer.points), key=lambda each: each.is_expired)}
    wal = {each.key: each for each in sorted((*other.wal, *newer.wal), key=lambda each: each.position)}
    return replace(
        newer,
        at_s=max(newer.at_s, other.at_s),
        points=tuple(points.values()),
        states_s=tuple(merge_state_times(newer.states_s, other.states_s)),
        wal=tuple(wal.values()),
        predecessor=newer.predecessor or other.predecessor,
        released=other.released | newer.released,
    ).without_released()


def _parse_number(name: str) -> int:
    return int(name.partition("-")[0])


class InventoryStore:
    """Reads and writes the inventories of one cluster. All methods raise StoreError."""

    def __init__(self, store: EncryptedStore) -> None:
        self._store = store
        self._writing = trio.Lock()
        self._unwritten: set[str] = set()

    async def list_names(self) -> list[str]:
        """Return the names of the inventories, newest first."""
        names = filter(_NAME.fullmatch, await self._store.list_sizes())
        return sorted(names, key=lambda name: (_parse_number(name), name), reverse=True)

    async def read(self, name: str) -> Inventory:
        try:
            return msgspec.json.decode(await self._store.get(name), type=Inventory)
        except msgspec.DecodeError as error:
            raise RepositoryDamaged(f"{self._store.describe(name)} is not a valid inventory: {error}") from error

    async def read_newest(self) -> NewestInventory:
        names, errors, seen, oldest = await self.list_names(), list[str](), set[str](), 0
        newest: Inventory | None = None
        for name in names:
            if name in seen or _parse_number(name) < oldest:
                continue
            try:
                found = await self.read(name)
            except RepositoryDamaged as error:
                # A prune may have deleted it since the listing.
                if not isinstance(error, ObjectLost) or name in await self.list_names():
                    errors.append(str(error))
                continue
            newest = found if newest is None else _merge(newest, found)
            seen.update(found.seen)
            if len(found.seen) >= KEPT:
                oldest = max(oldest, _parse_number(found.seen[-1]) + 1)
        return NewestInventory(newest, errors, names)

    async def update(self, change: Callable[[Inventory | None], Awaitable[Inventory | None]]) -> None:
        """Write the inventory that `change` derives from the newest one, unless it returns None."""
        async with self._writing:
            newest, keys = await self.read_newest(), set(self._unwritten)
            if (changed := await change(newest.inventory)) is not None:
                number = 1 + max(map(_parse_number, newest.names), default=0)
                released = changed.released | dict.fromkeys(sorted(keys), clock.now_s())
                changed = replace(changed, number=number, released=released, seen=tuple(newest.names[:KEPT]))
                self._store.invalidate_location_check()
                await self._store.put(
                    f"{number:010}-{secrets.token_hex(6)}", msgspec.json.encode(changed.without_released())
                )
            self._unwritten -= keys

    @asynccontextmanager
    async def releasing(self, keys: Iterable[str]) -> AsyncIterator[None]:
        """Write an inventory without these points and states, which the block then deletes.

        A full store must still be prunable. If it refuses the inventory, that is tried again after the block, and with
        each later update. A cluster without inventories gets none, because its version may not maintain them.
        """
        self._unwritten.update(keys)
        await self._write_releases()
        yield
        await self._write_releases()

    async def _write_releases(self) -> None:
        async def keep(previous: Inventory | None) -> Inventory | None:
            return previous

        if self._unwritten:
            with ignore_rejected_write(self._store.describe("")):
                await self.update(keep)

    async def prune(self) -> None:
        """Delete all but the newest inventories, and the leftovers of interrupted writes."""
        if old := (await self.list_names())[KEPT:]:
            await self._store.remove_many(old)
            await self._store.clear((), lambda name: name < old[0])
