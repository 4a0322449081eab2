"""Finds what a backup repository lacks of its clusters' newest inventories. All functions raise StoreError."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Literal

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.recovery_point import RecoveryPoint
from runtime.backups.clusters.incarnations import format_time
from runtime.backups.clusters.saved_states import list_state_times_s, open_state_folder, select_expired_state_times
from runtime.backups.completeness.listed_wal import describe_lost_wal, summarize_wal
from runtime.backups.repository.encrypted_store import EncryptedStore
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.inventories import (
    KEPT,
    Inventory,
    ListedPoint,
    ListedWal,
    NewestInventory,
    Predecessor,
    merge_state_times,
)
from runtime.backups.repository.object_names import make_state_name
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.restic.store import run_each_concurrently
from runtime.backups.repository.wal_base_backups import WAL, list_snapshot_consistent_backups, select_base_backups
from runtime.databases.wal_catalog import Chunk, parse_entry

_MAX_SHOWN = 5


class Loss(Struct, frozen=True):
    """Something that an inventory names, but that is missing or unreadable. `key` is its key in the inventory."""

    kind: Literal["inventory", "point", "state", "wal", "predecessor"]
    key: str
    message: str
    stack: str = ""


class Scope(Struct, frozen=True, kw_only=True):
    """What a check covers. By default it lists all objects, and reads only the manifests.

    Attributes:
        stack: the only stack to check, without the cluster's states; None for everything.
        wal_of: the stacks whose WAL archives are listed; None for all.
        reads_small_objects: whether to read the states, and the WAL archives' base backup entries and forks.
        reads_wal: whether to read the WAL itself.
        unreadable: the errors of the recovery points whose data the caller could not read, by their keys.
    """

    stack: str | None = None
    wal_of: Collection[str] | None = None
    reads_small_objects: bool = False
    reads_wal: bool = False
    unreadable: Mapping[str, str] = {}


class Completeness(Struct, frozen=True):
    """The result of checking one cluster's part of a repository.

    Attributes:
        inventory: its newest readable inventory; None if it has none.
        last_complete: if there are losses, the newest inventory without any.
    """

    cluster: str
    inventory: Inventory | None
    losses: Sequence[Loss] = ()
    last_complete: Inventory | None = None

    def describe(self, stack: str | None = None) -> str:
        """Return the result as a sentence. `stack` is the only one that was checked, if any."""
        subject = f"the backups of {f'stack {stack} in ' if stack else ''}cluster {self.cluster} are"
        if not self.losses:
            if self.inventory is None:
                return f"{subject} not provably complete, because they have no inventory"
            return f"{subject} complete as of {format_time(self.inventory.at_s)} (inventory {self.inventory.number})"
        earlier = "No inventory is complete"
        if (last := self.last_complete) is not None:
            earlier = f"The newest complete inventory is number {last.number}, as of {format_time(last.at_s)}"
        return f"{subject} incomplete: {format_losses(self.losses)}. {earlier}"


def format_losses(losses: Sequence[Loss]) -> str:
    more = [f"and {len(losses) - _MAX_SHOWN} more"] * (len(losses) > _MAX_SHOWN)
    return "; ".join([*(each.message for each in losses[:_MAX_SHOWN]), *more])


async def check_repository(repository: Repository, scope: Scope) -> list[Completeness]:
    """Check each cluster that has backups or inventories in the repository."""
    clusters = sorted({*await repository.list_incarnations(), *await repository.list_clusters_with_inventories()})
    return [await _check_cluster(repository, each, scope) for each in clusters]


async def _check_cluster(repository: Repository, cluster: str, scope: Scope) -> Completeness:
    store, contents = repository.open_inventories(cluster), ClusterContents(repository, cluster, scope)
    newest, losses = await contents.check_newest()
    for name in newest.names[:KEPT] if losses else ():
        try:
            earlier = await store.read(name)
        except RepositoryDamaged:
            continue
        if not await contents.find_losses(earlier):
            return Completeness(cluster, newest.inventory, losses, earlier)
    return Completeness(cluster, newest.inventory, losses)


def select_retained_states(
    listed_s: Sequence[float], known_s: Sequence[float], points: Iterable[ListedPoint]
) -> list[float]:
    """Return the times of the states that no prune may delete, among those listed and those in an inventory."""
    times_s = merge_state_times(listed_s, known_s)
    expired = set(select_expired_state_times(times_s, [each.at_s for each in points if not each.is_expired]))
    return [each for each in times_s if each not in expired]


class ClusterContents:
    """Compares one cluster's objects with inventories. Its states and WAL archives are listed and read only once."""

    def __init__(self, repository: Repository, cluster: str, scope: Scope) -> None:
        self._repository, self._cluster, self._scope = repository, cluster, scope
        self._states_s: list[float] | None = None
        self._archives: dict[tuple[str, str], list[ListedWal]] = {}
        self._errors: dict[str, str] = {}

    async def check_newest(self) -> tuple[NewestInventory, list[Loss]]:
        """Return the newest inventory, and what the cluster lacks of it."""
        store = self._repository.open_inventories(self._cluster)
        # The inventory is read first, because the objects that it names were written before it.
        newest = await store.read_newest()
        losses = [Loss("inventory", "", error) for error in newest.errors]
        if newest.inventory is not None and (found := await self.find_losses(newest.inventory)):
            # A prune that has deleted something meanwhile has released it first.
            latest = (await store.read_newest()).inventory or newest.inventory
            losses += (each for each in found if each.key not in latest.released)
            # A disk that was unmounted meanwhile must not look like lost data.
            await self._repository.check()
        return newest, losses

    async def find_losses(self, inventory: Inventory) -> list[Loss]:
        scope = self._scope
        if scope.stack is not None:
            inventory = replace(
                inventory,
                points=tuple(each for each in inventory.points if each.stack == scope.stack),
                wal=tuple(each for each in inventory.wal if each.stack == scope.stack),
                states_s=(),
                predecessor=None,
            )
        listing = await self._repository.list_points(scope.stack, self._cluster)
        losses = []
        for point in await self._repository.find_lost_points(self._cluster, inventory.points, listing.ids):
            losses.append(_make_point_loss(point, "is missing"))
        for point in inventory.points:
            if error := listing.damaged.get(point.id) or scope.unreadable.get(point.key):
                losses.append(_make_point_loss(point, f"is damaged: {error}"))
        losses += await self._find_lost_states(inventory)
        for listed in inventory.wal:
            if scope.wal_of is None or listed.stack in scope.wal_of:
                losses += await self.find_lost_wal(listed, listing.points)
        if inventory.predecessor is not None:
            losses += await self._check_predecessor(inventory.predecessor)
        return losses

    async def list_states(self) -> list[float]:
        if self._states_s is None:
            self._states_s = await list_state_times_s(self._repository, self._cluster, exact=False)
        return self._states_s

    async def _find_lost_states(self, inventory: Inventory) -> list[Loss]:
        if not inventory.states_s:
            return []
        listed_s, folder, losses = await self.list_states(), open_state_folder(self._repository, self._cluster), []
        for at_s in select_retained_states(listed_s, inventory.states_s, inventory.points):
            name, subject = make_state_name(at_s), f"the cluster state of {format_time(at_s)}"
            if at_s not in listed_s:
                losses.append(Loss("state", name, f"{subject} is missing"))
            elif (
                self._scope.reads_small_objects
                and at_s in inventory.states_s
                and (error := await self._read(folder, name))
            ):
                losses.append(Loss("state", name, f"{subject} is damaged: {error}"))
        return losses

    async def list_archive(self, stack: str, volume: str) -> list[ListedWal]:
        """Return the histories in a volume's WAL archive, without the objects that were found unreadable."""
        if (stack, volume) not in self._archives:
            folder, scope = self._repository.open_folder(WAL, stack, volume, incarnation=self._cluster), self._scope
            names = set(await folder.list_sizes())

            async def read(name: str) -> None:
                is_read = (entry := parse_entry(name)) and (scope.reads_wal or not isinstance(entry, Chunk))
                if is_read and await self._read(folder, name):
                    names.remove(name)

            await run_each_concurrently(read, sorted(names) if scope.reads_small_objects else ())
            self._archives[stack, volume] = await trio.to_thread.run_sync(summarize_wal, stack, volume, names)
        return self._archives[stack, volume]

    async def find_lost_wal(self, listed: ListedWal, points: Sequence[RecoveryPoint]) -> list[Loss]:
        """Return the loss in one history, if any. `points` are the cluster's recovery points, newest first."""
        stack, volume = listed.stack, listed.volume
        archive = await self.list_archive(stack, volume)
        own = (each for each in points if each.name == stack)
        backups = select_base_backups(list_snapshot_consistent_backups(own, volume))
        if not (lost := describe_lost_wal(listed, archive, backups)):
            return []
        return [Loss("wal", listed.key, f"the WAL archive of volume {volume} of stack {stack} lacks {lost}", stack)]

    async def _check_predecessor(self, predecessor: Predecessor) -> list[Loss]:
        """Check that the earlier cluster is present. Its own newest inventory says whether it is complete."""
        cluster, number = predecessor.cluster, predecessor.number
        if number:
            newest = (await self._repository.open_inventories(cluster).read_newest()).inventory
            lost = f"inventory {number}" if newest is None or newest.number < number else ""
        else:
            lost = "" if cluster in await self._repository.list_incarnations() else "the folder"
        message = f"{lost} of cluster {cluster}, from which it was restored, is missing"
        return [Loss("predecessor", cluster, message)] if lost else []

    async def _read(self, folder: EncryptedStore, name: str) -> str:
        """Read and authenticate an object, and return the error or ""."""
        if (path := folder.describe(name)) not in self._errors:
            self._errors[path] = ""
            try:
                async with folder.read(name) as pieces:
                    async for _ in pieces:
                        pass
            except RepositoryDamaged as error:
                self._errors[path] = str(error)
        return self._errors[path]


def _make_point_loss(point: ListedPoint, problem: str) -> Loss:
    return Loss("point", point.key, f"recovery point {point.id} of stack {point.stack} {problem}", point.stack)
