"""Saves and reads snapshots of the cluster's state in a backup repository, for disaster recovery.

Each cluster, called an incarnation, has its own folder. A state is named after its time, which may be wrong, so the
object `order` lists the states in the order in which they were written. States missing from that list were written
later, by an older version or an interrupted upload, and are ordered by their contents.

A bucket that refuses deletions may also refuse overwrites. There, each list is written as a new `order-N`, and the
highest number is current.
"""

import io
import math
import re
from collections.abc import Collection, Iterable, Sequence
from compression import zstd
from contextlib import suppress
from datetime import UTC, datetime

import msgspec
import trio
from msgspec import Struct

from consensus.model.cluster import Cluster
from consensus.replica import snapshot
from runtime.backups.clusters.state_order import SavedStatePosition, sort_state_times_by_write_order
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.object_names import STATE_TIME_FORMAT, make_state_name
from runtime.backups.repository.repository import Repository
from runtime.stores.store import StoreError
lazy from runtime.backups.repository.encrypted_store import EncryptedStore

_FOLDER = "state"
_LINEAGE = "lineage"
_ORDER = re.compile(r"order(-[0-9]{10})?")
_MAX_BYTES = 4 << 30
_KEPT_LAST = 10
_KEPT_HOURS = 24


class ClusterLineage(Struct, frozen=True):
    """A cluster's identity and ancestry. `earlier_ids` are the clusters it was restored from, oldest first."""

    id: str
    created_at_s: float
    earlier_ids: tuple[str, ...] = ()

    @classmethod
    def of(cls, cluster: Cluster) -> ClusterLineage:
        return cls(cluster.id, cluster.created_at_s, cluster.earlier_ids)

    @property
    def original_cluster_id(self) -> str:
        """The id of the original cluster, which all its restores share."""
        return (*self.earlier_ids, self.id)[0]


class Incarnation(Struct, frozen=True):
    """A cluster in a repository. `times_s` holds the Unix times of its states, last written first, and is not empty."""

    lineage: ClusterLineage
    times_s: list[float]


class SavedState(Struct, frozen=True, kw_only=True):
    """Everything that is needed to recreate a cluster, except volumes and images.

    Attributes:
        compressed: a snapshot of the state machine, as a zstd frame.
        member_keys: the keys that decrypt the secrets in the snapshot.
        settings: the leader's daemon settings that also apply on another machine, in config file form.
    """

    compressed: bytes
    member_keys: tuple[bytes, ...]
    settings: dict[str, str]


class UnknownFormat(StoreError):
    """A saved state is authentic, but cannot be decoded."""


def compress(pieces: Iterable[bytes]) -> bytes:
    """Compress the chunks into one zstd frame. Blocks."""
    compressor = zstd.ZstdCompressor()
    return b"".join([*map(compressor.compress, pieces), compressor.flush()])


def _decode(data: bytes) -> tuple[SavedState, snapshot.StateSnapshot]:
    saved, plain = msgspec.msgpack.decode(data, type=SavedState), bytearray()
    try:
        with zstd.ZstdFile(io.BytesIO(saved.compressed)) as reader:
            while chunk := reader.read1():
                plain += chunk
                if len(plain) > _MAX_BYTES:
                    raise ValueError(f"it has more than {_MAX_BYTES} bytes")
    except (zstd.ZstdError, EOFError) as error:
        raise ValueError(str(error)) from error
    return saved, snapshot.decode(memoryview(plain))


def open_state_folder(repository: Repository, incarnation: str) -> EncryptedStore:
    return repository.open_folder(_FOLDER, incarnation=incarnation)


async def write_state(repository: Repository, lineage: ClusterLineage, saved: SavedState, at_s: float) -> None:
    """Upload a cluster state, and record its position in the write order. Raises StoreError."""
    folder = repository.open_folder(_FOLDER)
    if _LINEAGE not in (names := await folder.list_sizes()):
        await folder.put(_LINEAGE, msgspec.json.encode(lineage))
    earlier = map(make_state_name, await list_state_times_s(repository, repository.incarnation))
    await folder.put(name := make_state_name(at_s), msgspec.msgpack.encode(saved))
    order = max(_list_order_objects(names), default="order")
    if repository.is_append_only:
        order = f"order-{int(order.partition('-')[2] or 0) + 1:010}"
    await folder.put(order, msgspec.json.encode([name, *(each for each in earlier if each != name)]))


def _list_order_objects(names: Iterable[str]) -> list[str]:
    """Return the names of the `order` objects, with the current one last."""
    return sorted(filter(_ORDER.fullmatch, names))


async def read_state(
    repository: Repository, incarnation: str, at_s: float
) -> tuple[SavedState, snapshot.StateSnapshot]:
    """Download and decode the state that a cluster saved at `at_s`. Raises StoreError."""
    name = make_state_name(at_s)
    data = await open_state_folder(repository, incarnation).get(name, most_bytes=_MAX_BYTES)
    try:
        saved, image = await trio.to_thread.run_sync(_decode, data)
    except (ValueError, msgspec.MsgspecError) as error:
        # The object is authentic, so the likely cause is a newer version, and an older state is no substitute.
        raise UnknownFormat(f"cluster state {name} cannot be read: {error}") from error
    if image.state.cluster is None or image.state.cluster.id != incarnation:
        raise RepositoryDamaged(f"cluster state {name} does not belong to cluster {incarnation}")
    return saved, image


async def list_state_times_s(repository: Repository, incarnation: str, *, exact: bool = True) -> list[float]:
    """Return the times of a cluster's saved states, last written first. Raises StoreError.

    Unless `exact` is set, no state is downloaded, and states without a recorded order are sorted by time.
    """
    folder, times_s, order = open_state_folder(repository, incarnation), dict[str, float](), list[str]()
    names = await folder.list_sizes()
    for name in _list_order_objects(names)[-1:]:
        # A damaged order can be reconstructed from the states.
        with suppress(RepositoryDamaged, msgspec.MsgspecError):
            order = msgspec.json.decode(await folder.get(name), type=list[str])
    for name in names:
        with suppress(ValueError):
            times_s[name] = datetime.strptime(name, STATE_TIME_FORMAT).replace(tzinfo=UTC).timestamp()
    ordered_s = [times_s.pop(name) for name in order if name in times_s]
    later_s = sorted(times_s.values(), reverse=True)
    if exact and len(later_s) > 1:
        later_s = sort_state_times_by_write_order(
            [await _read_state_log_position(repository, incarnation, at_s) for at_s in later_s]
        )
    return later_s + ordered_s


async def _read_state_log_position(repository: Repository, incarnation: str, at_s: float) -> SavedStatePosition:
    try:
        _, image = await read_state(repository, incarnation, at_s)
    except RepositoryDamaged, UnknownFormat:
        return SavedStatePosition(at_s)
    return SavedStatePosition(at_s, image.index, {each.session: each.last_used_s for each in image.sessions})


async def read_incarnation(repository: Repository, incarnation: str, *, exact: bool = True) -> Incarnation | None:
    """Read a cluster's lineage and state times, or return None if it has saved no state.

    With `exact`, states whose write order was not recorded are downloaded to determine it. Otherwise they are sorted by
    time. Raises StoreError.
    """
    if not (times_s := await list_state_times_s(repository, incarnation, exact=exact)):
        return None
    try:
        data = await open_state_folder(repository, incarnation).get(_LINEAGE, most_bytes=1 << 20)
        return Incarnation(msgspec.json.decode(data, type=ClusterLineage), times_s)
    except RepositoryDamaged, msgspec.MsgspecError:
        # The lineage object is only a shortcut that avoids this download.
        _, image = await read_state(repository, incarnation, times_s[0])
        assert image.state.cluster is not None
        return Incarnation(ClusterLineage.of(image.state.cluster), times_s)


async def read_incarnations(repository: Repository, *, exact: bool = True) -> tuple[list[Incarnation], dict[str, str]]:
    """Return the clusters that have saved a state, and the errors of unreadable ones by ID. Raises StoreError."""
    found, errors = [], {}
    for name in await repository.list_incarnations():
        try:
            if (cluster := await read_incarnation(repository, name, exact=exact)) is not None:
                found.append(cluster)
        except (RepositoryDamaged, UnknownFormat) as error:
            errors[name] = str(error)
    return found, errors


async def verify_newest_state(repository: Repository, incarnation: str | None = None) -> None:
    """Verify that the state that a disaster recovery would use is readable, by default for the repository's cluster.

    Raises RepositoryDamaged or StoreError.
    """
    incarnation = incarnation or repository.incarnation
    if (found := await read_incarnation(repository, incarnation)) is None:
        raise RepositoryDamaged(f"{repository.location} has no cluster state")
    await read_state(repository, incarnation, found.times_s[0])


def select_expired_state_times(times_s: Sequence[float], points_s: Collection[float]) -> list[float]:
    """Return the times of the states to delete. `times_s` is ordered last written first.

    The latest states are kept, plus one for each recent hour. The state that was current at each recovery point is kept
    too, which makes the states follow the backup policy's retention. The current time is not used.
    """
    hourly: dict[float, float] = {}
    for at_s in times_s:
        hourly.setdefault(at_s // 3600, at_s)
    kept = {*times_s[:_KEPT_LAST], *list(hourly.values())[:_KEPT_HOURS]}
    kept.update(select_state_time_s(times_s, point_s) for point_s in points_s if times_s)
    return [at_s for at_s in times_s if at_s not in kept]


def select_state_time_s(times_s: Sequence[float], until_s: float) -> float:
    """Return the time of the state that was current at `until_s`, or of the last written state for infinity.

    If no state is that old, return the oldest, because the first backup may precede the first state.
    """
    if until_s == math.inf:
        return times_s[0]
    return max((at_s for at_s in times_s if at_s <= until_s), default=min(times_s))


def is_point_after_state(times_s: Sequence[float], point_s: float, state_s: float) -> bool:
    """Return whether a recovery point was made after a state, even if the clock was wrong for one of them.

    A daemon saves a state whenever it starts. The last state dated before the point was therefore timed by the same
    clock as the point.
    """
    current_s = select_state_time_s(times_s, point_s)
    return current_s < point_s and times_s.index(current_s) <= times_s.index(state_s)


async def prune_states(repository: Repository, points_s: Collection[float]) -> None:
    """Delete this cluster's expired states and old inventories. Raises StoreError."""
    expired = select_expired_state_times(await list_state_times_s(repository, repository.incarnation), points_s)
    folder, inventories = repository.open_folder(_FOLDER), repository.open_inventories(repository.incarnation)
    async with inventories.releasing(names := list(map(make_state_name, expired))):
        await folder.remove_many([*names, *_list_order_objects(await folder.list_sizes())[:-1]])
    await inventories.prune()
