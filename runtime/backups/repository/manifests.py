"""Lists, reads and writes the manifests of one incarnation's recovery points."""

from __future__ import annotations

import re
from collections.abc import Iterable

import msgspec
from msgspec import Struct

from consensus.model.recovery_point import (
    POINT_ID,
    NoSuchPoint,
    RecoveryPoint,
    find_time_limit,
    matches_id,
    parse_id_time,
    select_point,
    sort_points,
)
from runtime.backups.repository.errors import ObjectLost, RepositoryDamaged
from runtime.backups.repository.sealed_store import SealedStore
from runtime.volumes.backups.store import StoreError
from runtime.waiting import open_plain_nursery

_NAME = re.compile(rf"(?P<stack>.+)\.(?P<id>{POINT_ID})")
_MOST_BYTES = 16 << 20
_PARALLEL_READS = 8


class PointListing(Struct, frozen=True):
    """`points` has the newest first. `damaged` has the error of each unreadable manifest, by the point's id."""

    points: list[RecoveryPoint]
    damaged: dict[str, str]

    @property
    def problems(self) -> list[str]:
        return list(self.damaged.values())

    def select(self, wanted: str | None) -> RecoveryPoint:
        """Like `select_point`, but raise RepositoryDamaged instead of silently passing over a damaged point."""
        limit_s = find_time_limit(wanted)
        matching = [
            each
            for each in self.damaged
            if (matches_id(each, wanted or "") if limit_s is None else parse_id_time(each) <= limit_s)
        ]
        try:
            point = select_point(self.points, wanted)
        except NoSuchPoint:
            if matching:
                raise RepositoryDamaged(self.damaged[max(matching)]) from None
            raise
        if matching and parse_id_time(max(matching)) >= parse_id_time(point.id):
            raise RepositoryDamaged(f"{self.damaged[max(matching)]}; to use {point.id} instead, select it by its ID")
        return point


def name_manifest(point: RecoveryPoint) -> str:
    return f"{point.name}.{point.id}"


class Manifests:
    """Manifests never change, so they are cached while they are listed. All methods raise StoreError."""

    def __init__(self, store: SealedStore, incarnation: str) -> None:
        self._store, self._incarnation = store, incarnation
        self._cache: dict[str, RecoveryPoint] = {}

    async def read_all(self, stack: str | None, *, reread: bool = False) -> PointListing:
        """With `reread`, damage since an earlier call is found too."""
        names = {each.name: match for each in await self._store.stored() if (match := _NAME.fullmatch(each.name))}
        self._cache = {name: point for name, point in self._cache.items() if name in names}
        points, damaged = list[RecoveryPoint](), dict[str, str]()

        async def read_each(waiting: Iterable[str]) -> None:
            for name in waiting:
                try:
                    points.append(await self.read(name) if reread or name not in self._cache else self._cache[name])
                except ObjectLost as error:
                    # Usually it was pruned meanwhile.
                    if name in await self._store.list_sizes():
                        damaged[names[name]["id"]] = str(error)
                except RepositoryDamaged as error:
                    damaged[names[name]["id"]] = str(error)

        wanted = iter([name for name, match in names.items() if stack in (None, match["stack"])])
        async with open_plain_nursery() as nursery:
            for _ in range(_PARALLEL_READS):
                nursery.start_soon(read_each, wanted)
        return PointListing(sort_points(points), damaged)

    async def read(self, name: str) -> RecoveryPoint:
        self._cache.pop(name, None)
        point = self._cache[name] = self._decode(name, await self._store.get(name, _MOST_BYTES))
        return point

    async def write(self, point: RecoveryPoint) -> None:
        name, data = name_manifest(point), msgspec.json.encode(point)
        # What could not be read back must not count as a backup.
        if len(data) > _MOST_BYTES:
            raise StoreError(f"the manifest of {point.name} exceeds the limit of {_MOST_BYTES >> 20} MiB")
        self._decode(name, data)
        await self._store.put(name, data)

    def _decode(self, name: str, data: bytes) -> RecoveryPoint:
        try:
            point = msgspec.json.decode(data, type=RecoveryPoint)
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise RepositoryDamaged(f"{self._store.describe(name)} is not a valid manifest: {error}") from error
        if (name_manifest(point), point.incarnation) != (name, self._incarnation):
            raise RepositoryDamaged(f"{self._store.describe(name)} describes a different recovery point")
        return point
