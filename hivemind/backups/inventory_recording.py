"""Writes a cluster's next inventory, from the previous one and the objects that are in the repository now.

Something that has gone missing stays in the inventory, because otherwise the next backup would hide the loss. It leaves
when it would have expired, or when a user accepts the loss. Lost WAL also leaves with the database's next base backup.
The functions raise StoreError.
"""

import math
from collections.abc import Collection, Sequence
from itertools import groupby

import trio
from msgspec.structs import replace

from consensus import clock
from consensus.log.feature_levels import INVENTORIES
from consensus.model.recovery_point import (
    RecoveryPoint,
    list_expired_points,
    parse_time_from_point_id,
    sort_points_newest_first,
)
from consensus.queries.backups.stack_backups import is_covered_by_policy
from consensus.store.state import State
from hivemind.backups.retention_safeguards import list_points_exempt_from_pruning, list_recent_points
from runtime.backups.completeness.check import ClusterContents, Loss, Scope, select_retained_states
from runtime.backups.completeness.listed_wal import has_later_base_backup
from runtime.backups.repository.inventories import Inventory, ListedPoint, ListedWal, Predecessor, make_point_key
from runtime.backups.repository.manifests import PointListing
from runtime.backups.repository.object_names import POINTS, make_state_name
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.wal_base_backups import WAL
from runtime.waiting import open_first_error_nursery

RELEASE_KEPT_S = 86400.0
"""How long a release is stored. A point that still exists after that was not deleted, and is listed again."""


async def record_inventory(repository: Repository, state: State, *, wal_of: Collection[str] | None = None) -> None:
    """Write an inventory of the repository's own cluster, unless it has nodes that would not maintain it.

    Listing a WAL archive takes many requests, so `wal_of` can limit that to some stacks. The others keep their
    positions.
    """
    if state.feature_level >= INVENTORIES:
        recorder = _Recorder(repository, state, wal_of)
        await repository.open_inventories(repository.incarnation).update(recorder.build_next)


async def accept_losses(repository: Repository, cluster: str, *, dry_run: bool) -> list[Loss]:
    """Write an inventory without what a cluster has lost, and return those losses. Nothing is deleted."""
    _, losses = await ClusterContents(repository, cluster, Scope(reads_small_objects=True)).check_newest()
    keys = {each.key for each in losses}

    async def forget(previous: Inventory | None) -> Inventory:
        previous = previous or Inventory(at_s=clock.now_s())
        released = {each.key: clock.now_s() for each in losses if each.kind in ("point", "state")}
        return replace(
            previous,
            released=previous.released | released,
            wal=tuple(each for each in previous.wal if each.key not in keys),
            predecessor=None if any(each.kind == "predecessor" for each in losses) else previous.predecessor,
        )

    if losses and not dry_run:
        await repository.open_inventories(cluster).update(forget)
    return losses


class _Recorder:
    def __init__(self, repository: Repository, state: State, wal_of: Collection[str] | None) -> None:
        self._repository, self._state, self._wal_of = repository, state, wal_of
        self._cluster = repository.incarnation
        self._contents = ClusterContents(repository, self._cluster, Scope())
        self._volumes: set[tuple[str, str]] = set()

    async def build_next(self, previous: Inventory | None) -> Inventory:
        now_s = clock.now_s()
        previous = previous or Inventory(predecessor=await self._find_predecessor())
        async with open_first_error_nursery() as nursery:
            nursery.start_soon(self._contents.list_states)
            nursery.start_soon(self._list_archives)
            listing = await self._repository.list_points(incarnation=self._cluster)
        listed_s = await self._contents.list_states()
        # A pin overrides a release. A state or manifest that a user has given up may never become readable.
        pinned = {make_point_key(each.name, each.id) for each in listing.points if each.id in listing.pinned}
        damaged = await self._list_damaged_manifests(listing)
        lasting = {*map(make_state_name, listed_s), *(each.key for each in damaged)}
        released = {
            key: at_s
            for key, at_s in previous.released.items()
            if key not in pinned and (key in lasting or abs(now_s - at_s) < RELEASE_KEPT_S)
        }
        points = await self._list_points(previous, listing, released, now_s)
        points += (each for each in damaged if not previous.lists_point(each.stack, each.id))
        return Inventory(
            at_s=now_s,
            points=tuple(points),
            states_s=tuple(select_retained_states(listed_s, previous.states_s, points)),
            wal=tuple(await self._list_wal(previous, listing.points)),
            predecessor=previous.predecessor,
            released=released,
        )

    async def _find_predecessor(self) -> Predecessor | None:
        earlier = () if self._state.cluster is None else self._state.cluster.earlier_ids
        present = await self._repository.list_incarnations() if earlier else []
        for cluster in (each for each in reversed(earlier) if each in present):
            newest = (await self._repository.open_inventories(cluster).read_newest()).inventory
            return Predecessor(cluster, 0 if newest is None else newest.number)
        return None

    async def _list_damaged_manifests(self, listing: PointListing) -> list[ListedPoint]:
        """Return what their names say about the points whose manifests cannot be read."""
        names = await self._repository.open_folder(POINTS).list_sizes() if listing.damaged else ()
        return [
            ListedPoint(stack=stack, id=point_id, at_s=parse_time_from_point_id(point_id), complete=False)
            for stack, _, point_id in (name.rpartition(".") for name in sorted(names))
            if point_id in listing.damaged and parse_time_from_point_id(point_id) < math.inf
        ]

    async def _list_points(
        self, previous: Inventory, listing: PointListing, released: Collection[str], now_s: float
    ) -> list[ListedPoint]:
        present = [each for each in listing.points if make_point_key(each.name, each.id) not in released]
        ids = {each.id for each in present}
        absent = [
            RecoveryPoint(
                id=each.id,
                incarnation=self._cluster,
                name=each.stack,
                at_s=each.at_s,
                sequence=each.sequence,
                complete=each.complete,
            )
            for each in previous.points
            if each.id not in ids
        ]
        # A point may have been pruned under an earlier policy.
        expired = {each.id for each in previous.points if each.is_expired and each.id not in ids}
        known = sorted(sort_points_newest_first((*present, *absent)), key=lambda each: each.name)
        for stack, own in groupby(known, key=lambda each: each.name):
            expired |= self._list_expired(stack, list(own), ids, now_s) - listing.pinned
            await trio.lowlevel.checkpoint()
        points = [
            ListedPoint(
                stack=each.name,
                id=each.id,
                at_s=each.at_s,
                sequence=each.sequence,
                complete=each.complete,
                is_expired=each.id in expired,
            )
            for each in known
        ]
        lost = await self._repository.find_lost_points(self._cluster, points, listing.ids)
        return [each for each in points if each.id in listing.ids or each in lost]

    def _list_expired(
        self, stack: str, newest_first: Sequence[RecoveryPoint], present: Collection[str], now_s: float
    ) -> set[str]:
        """Return the IDs of the points that `backup prune` may delete."""
        if (policy := self._state.backup_policy) is None or not is_covered_by_policy(self._state, stack):
            return set()
        if not (expired := {each.id for each in list_expired_points(newest_first, policy.settings.keep)}):
            return expired
        # The safeguards need the manifests.
        readable = [each for each in newest_first if each.id in present]
        return expired.difference(
            list_recent_points(newest_first, policy.settings.keep_hours),
            list_points_exempt_from_pruning(self._state, stack, readable, now_s),
        )

    async def _list_archives(self) -> None:
        open_folder = self._repository.open_folder
        for stack in await open_folder(WAL).list_folders() if self._wal_of is None else self._wal_of:
            for volume in await open_folder(WAL, stack).list_folders():
                self._volumes.add((stack, volume))
                await self._contents.list_archive(stack, volume)

    async def _list_wal(self, previous: Inventory, points: Sequence[RecoveryPoint]) -> list[ListedWal]:
        contents = self._contents
        wal = {each.key: each for volume in sorted(self._volumes) for each in await contents.list_archive(*volume)}
        for listed in previous.wal:
            is_skipped = self._wal_of is not None and listed.stack not in self._wal_of
            if is_skipped or (
                await contents.find_lost_wal(listed, points)
                and not has_later_base_backup(listed, await contents.list_archive(listed.stack, listed.volume))
            ):
                wal[listed.key] = listed
        return list(wal.values())
