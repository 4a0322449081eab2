"""Lists, reads and writes the manifests of recovery points (stack backups) in one cluster's repository folder."""

import re
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress

import msgspec
from msgspec import Struct

from consensus.model.recovery_point import (
    POINT_ID,
    NoSuchPoint,
    RecoveryPoint,
    parse_selector_cutoff,
    parse_time_from_point_id,
    select_point,
    selector_matches_point_id,
    sort_points_newest_first,
)
from runtime.backups.repository.encrypted_store import EncryptedStore
from runtime.backups.repository.errors import ObjectLost, RepositoryDamaged
from runtime.backups.repository.pin_markers import PinMarker, group_markers_by_manifest
from runtime.stores.retries import ignore_rejected_write
from runtime.stores.store import StoreError
from runtime.waiting import open_first_error_nursery

_NAME = re.compile(rf"(?P<stack>.+)\.(?P<id>{POINT_ID})")
_MAX_BYTES = 16 << 20
_PARALLEL_READS = 8


class PointListing(Struct, frozen=True):
    """The recovery points found in a repository.

    `points` is ordered newest first. `damaged` maps the id of each unreadable manifest to its error. `pinned` holds the
    ids of the points that must not be deleted, even if their manifests are missing.
    """

    points: list[RecoveryPoint]
    damaged: dict[str, str]
    pinned: frozenset[str] = frozenset()

    @property
    def ids(self) -> set[str]:
        """The IDs of all listed manifests, including the damaged ones."""
        return {*(each.id for each in self.points), *self.damaged}

    @property
    def manifest_errors(self) -> list[str]:
        return list(self.damaged.values())

    def select_undamaged_point(self, wanted: str | None) -> RecoveryPoint:
        """Return the recovery point that `wanted`, an id or a time, selects.

        Raises RepositoryDamaged if that would silently skip a damaged point, and NoSuchPoint if no single point
        matches.
        """
        limit_s = parse_selector_cutoff(wanted)
        matching = [
            each
            for each in self.damaged
            if (
                selector_matches_point_id(each, wanted or "")
                if limit_s is None
                else parse_time_from_point_id(each) <= limit_s
            )
        ]
        try:
            point = select_point(self.points, wanted)
        except NoSuchPoint:
            if matching:
                raise RepositoryDamaged(self.damaged[max(matching)]) from None
            raise
        if matching and parse_time_from_point_id(max(matching)) >= parse_time_from_point_id(point.id):
            raise RepositoryDamaged(f"{self.damaged[max(matching)]}; to use {point.id} instead, select it by its ID")
        return point


def make_manifest_name(point: RecoveryPoint) -> str:
    return f"{point.name}.{point.id}"


class Manifests:
    """Reads and writes manifests and their pins. All methods raise StoreError.

    Manifests are immutable, so they are cached for as long as they are listed.
    """

    def __init__(self, store: EncryptedStore, incarnation: str) -> None:
        self._store, self._incarnation = store, incarnation
        self._cache: dict[str, RecoveryPoint] = {}

    async def read_all(self, stack: str | None, *, reread: bool = False) -> PointListing:
        """List the recovery points of one stack, or of all stacks for None.

        With `reread`, the cache is bypassed, so that damage since an earlier call is found too.
        """
        listed = await self._store.list_sizes()
        names, markers = (
            {name: match for name in listed if (match := _NAME.fullmatch(name))},
            group_markers_by_manifest(listed),
        )
        self._cache = {name: point for name, point in self._cache.items() if name in names}
        points, damaged, pinned = list[RecoveryPoint](), dict[str, str](), set[str]()

        async def read_each(waiting: Iterable[str]) -> None:
            for name in waiting:
                try:
                    points.append(await self.read(name) if reread or name not in self._cache else self._cache[name])
                except ObjectLost as error:
                    # Usually it was just pruned in the meantime.
                    if name in await self._store.list_sizes():
                        damaged[names[name]["id"]] = str(error)
                except RepositoryDamaged as error:
                    damaged[names[name]["id"]] = str(error)

        for owner in filter(None, map(_NAME.fullmatch, markers)):
            if stack in (None, owner["stack"]) and await self._is_pinned(markers[owner[0]]):
                pinned.add(owner["id"])
        wanted = iter([name for name, match in names.items() if stack in (None, match["stack"])])
        async with open_first_error_nursery() as nursery:
            for _ in range(_PARALLEL_READS):
                nursery.start_soon(read_each, wanted)
        return PointListing(sort_points_newest_first(points), damaged, frozenset(pinned))

    async def _is_pinned(self, newest_first: Sequence[PinMarker]) -> bool:
        """Return whether the markers leave a point pinned.

        Any pin marker counts, but an unpin marker counts only if it was written with the repository's key.
        """
        for marker in newest_first:
            if marker.is_pin:
                return True
            with suppress(RepositoryDamaged):
                await self._store.get(marker.name, _MAX_BYTES)
                return False
        return False

    async def set_pinned(self, point: RecoveryPoint, *, is_pinned: bool) -> None:
        """Pin or unpin a recovery point. Raises NoSuchPoint if a concurrent prune deleted it first.

        A prune that has not finished yet notices the pin in `remove_unpinned`, and keeps the point.
        """
        has_changed = await self.write_pin_marker(name := make_manifest_name(point), is_pinned=is_pinned)
        if name not in await self._store.list_sizes():
            if has_changed and is_pinned:
                await self.write_pin_marker(name, is_pinned=False)
            raise NoSuchPoint(f"recovery point {point.id} was deleted meanwhile")

    async def write_pin_marker(self, name: str, *, is_pinned: bool) -> bool:
        """Pin or unpin the manifest `name`, which need not exist, and return whether anything changed."""
        markers = group_markers_by_manifest(await self._store.list_sizes()).get(name, ())
        if await self._is_pinned(markers) == is_pinned:
            return False
        # A pin is stored twice, so that the loss of one object does not expire the point.
        for step in (1, 2) if is_pinned else (1,):
            marker = PinMarker(step + (markers[0].number if markers else 0), is_pinned, name)
            await self._store.put(marker.name, marker.name.encode())
        return True

    async def add_redundant_pin_markers(self, names: Collection[str]) -> None:
        """Add the redundant second marker to these manifests' pins, if it was lost or version 0.7.0 wrote only one."""
        for name, (newest, *older) in group_markers_by_manifest(
            await self._store.list_sizes() if names else ()
        ).items():
            if name in names and newest.is_pin and not (older and older[0].is_pin):
                copy = newest._replace(number=newest.number + 1)
                with ignore_rejected_write(self.describe_location(copy.name)):
                    await self._store.put(copy.name, copy.name.encode())

    def describe_location(self, name: str) -> str:
        return self._store.describe(name)

    async def remove_damaged(self, name: str) -> None:
        """Delete a damaged or missing manifest and its markers. The caller must check that it is not pinned."""
        markers = group_markers_by_manifest(await self._store.list_sizes()).get(name, [])
        await self._store.remove_many([name, *(each.name for each in reversed(markers))])

    async def remove_unpinned(self, points: Sequence[RecoveryPoint]) -> list[RecoveryPoint]:
        """Delete the manifests of the unpinned `points`, and return those points.

        Their data must still be stored, because a manifest is written back if its point is pinned concurrently.
        """

        async def list_unpinned(among: Sequence[RecoveryPoint]) -> tuple[list[RecoveryPoint], list[str]]:
            markers = group_markers_by_manifest(await self._store.list_sizes()) if among else {}
            free = [each for each in among if not await self._is_pinned(markers.get(make_manifest_name(each), ()))]
            return free, [marker.name for each in free for marker in markers.get(make_manifest_name(each), ())]

        removed, _ = await list_unpinned(points)
        await self._store.remove_many([make_manifest_name(each) for each in removed])
        free, markers = await list_unpinned(removed)
        for point in (each for each in removed if each not in free):
            # It was pinned between the listing and the deletion.
            await self.write(point)
        # Delete the oldest markers first, so that an interruption does not revive a pin.
        await self._store.remove_many(markers[::-1])
        return free

    async def read(self, name: str) -> RecoveryPoint:
        self._cache.pop(name, None)
        point = self._cache[name] = self._decode(name, await self._store.get(name, _MAX_BYTES))
        return point

    async def write(self, point: RecoveryPoint) -> None:
        name, data = make_manifest_name(point), msgspec.json.encode(point)
        # A manifest that could not be read back must not count as a backup.
        if len(data) > _MAX_BYTES:
            raise StoreError(f"the manifest of {point.name} exceeds the limit of {_MAX_BYTES >> 20} MiB")
        self._decode(name, data)
        self._store.invalidate_location_check()
        await self._store.put(name, data)

    def _decode(self, name: str, data: bytes) -> RecoveryPoint:
        try:
            point = msgspec.json.decode(data, type=RecoveryPoint)
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise RepositoryDamaged(f"{self._store.describe(name)} is not a valid manifest: {error}") from error
        if (make_manifest_name(point), point.incarnation) != (name, self._incarnation):
            raise RepositoryDamaged(f"{self._store.describe(name)} describes a different recovery point")
        return point
