"""Takes a volume group's replication rounds on its writer. A round is a set of snapshots of one instant.

It also keeps the older snapshots that mirrors need as parents for incremental sends. Rounds are taken only when a
replication link asks for one, so a dead or busy mirror causes no snapshots.
"""

import hashlib
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import structlog
import trio
from msgspec import Struct

from consensus import clock
from runtime.volumes.freezer import freeze
from runtime.volumes.mirrors import lineage
from runtime.volumes.mirrors.consistent_snapshots import (
    Snapshot,
    SnapshotSource,
    is_unchanged_since_snapshot,
    try_consistent_snapshots,
)
from runtime.volumes.mirrors.lag_clock import Stamp
from runtime.volumes.mirrors.store import MirrorStore, StoredRound

log = structlog.get_logger()

_UNFROZEN_ATTEMPTS = 6
"""How many attempts at a consistent set of snapshots are made before the containers are frozen."""
_FROZEN_ATTEMPTS = 3
_LOW_SPACE_THRESHOLD = 1.0
"""The `DiskSpace.free_to_minimum_ratio` below which snapshots are deleted to leave space for apps: 5 % free, capped at
5 GiB.
"""
MAX_INHERITED = 6
"""How many of the snapshots found at startup are kept for mirrors that have not yet reported what they have."""


class SnapshotRound(Struct, frozen=True, kw_only=True):
    """A set of snapshots of one instant, by volume key.

    Attributes:
        id: stays the same as long as no volume changes.
        at_s: the snapshots include all writes before this time, by trio's clock.
        data_at_s: the same time in Unix seconds.
    """

    id: str
    snapshots: Mapping[str, Snapshot]
    at_s: float
    data_at_s: float

    @property
    def names(self) -> set[str]:
        return {snapshot.path.name for snapshot in self.snapshots.values()}


class SnapshotRounds:
    """Takes and prunes the snapshots of one volume group.

    The caller must have exclusive ownership of the volumes' keys in `MirrorStore`. Methods raise OSError and
    PoolUnavailable.

    Args:
        subvolumes: the live data, by key.
        list_mirrors: returns the group's current mirror nodes.
        find_switches: returns the cgroup files that freeze the group's containers.
        is_exact: returns whether each round must include every earlier write, because delayed HTTP responses rely on
            that.
    """

    def __init__(
        self,
        store: MirrorStore,
        subvolumes: Mapping[str, Path],
        list_mirrors: Callable[[], Collection[str]],
        find_switches: Callable[[], Awaitable[Sequence[Path]]],
        is_exact: Callable[[], bool] = lambda: False,
    ) -> None:
        self._store = store
        self._sources = {key: SnapshotSource(path, store.get_folder(key)) for key, path in subvolumes.items()}
        self._list_mirrors = list_mirrors
        self._find_switches = find_switches
        self._is_exact = is_exact
        self._lock = trio.Lock()
        self._newest: SnapshotRound | None = None
        self._are_all_changing = True
        self._held: dict[str, list[str]] = {}
        """By key, the names of the snapshots that can be parents, oldest first."""
        self._inherited: set[str] = set()
        self._needs_pruning = False
        self._has_frozen = False
        self._pins: dict[str, set[str]] = {}
        """By mirror, the snapshots that it last received, and those in transit to it."""
        self._on_mirror: dict[str, Mapping[str, Sequence[str]]] = {}
        self._engine_names = {key: path.parent.name for key, path in subvolumes.items()}
        self._run, self._number = lineage.new_writer_run_id(), 0
        self._taken: dict[str, dict[str, int]] = {}
        """By key, the highest snapshot number of each run; see `lineage`. It is saved to disk only at startup, since
        later numbers can be read from the newest snapshot's name.
        """

    async def open(self) -> None:
        """Load the snapshots of earlier runs and epochs, unless they are already loaded."""
        async with self._lock:
            if not self._held:
                await self._store.open()
                await self._store.drop_rounds(self._sources)
                held = {key: await self._store.prune_partial_and_list(key) for key in self._sources}
                for key, names in held.items():
                    stored = await self._store.read_lineage_record(key)
                    self._taken[key] = lineage.update_highest_snapshot_numbers(stored, names)
                    if self._taken[key] != stored:
                        await self._store.write_lineage_record(key, self._taken[key])
                self._held = held
                # Keep the oldest and the newest: an unreachable mirror has an old snapshot, and the others have one of
                # the last two.
                self._inherited = {
                    name for names in self._held.values() for name in (*names[: MAX_INHERITED - 2], *names[-2:])
                }

    def record_mirror_snapshots(self, node_id: str, held: Mapping[str, Sequence[str]]) -> None:
        """Record a mirror's snapshots, by key and oldest first. Call this only while nothing is in transit to it."""
        self._on_mirror[node_id] = held
        self._pins[node_id] = {name for key in self._sources if (name := self.find_common_parent(node_id, key))}

    def find_snapshots_lost_by_writer(self, node_id: str) -> dict[str, str]:
        """Return the snapshots that the mirror has but that this writer has lost from its own disk.

        Only the mirror's newest snapshot of each volume is considered; the result is indexed by volume key.
        """
        newest = {key: names[-1] for key, names in self._on_mirror[node_id].items() if names and key in self._sources}
        return {
            key: name
            for key, name in newest.items()
            if lineage.is_forgotten(self._taken[key], self._engine_names[key], name)
        }

    def mirror_has_snapshot(self, node_id: str, key: str, name: str) -> bool:
        return name in self._on_mirror[node_id].get(key, ())

    def find_common_parent(self, node_id: str, key: str) -> str:
        """Return the newest snapshot that the writer and a mirror have in common; "" if there is none."""
        return next((name for name in reversed(self._held[key]) if self.mirror_has_snapshot(node_id, key, name)), "")

    def list_shared_snapshots(self, node_id: str) -> frozenset[str]:
        """Return the snapshots that a mirror should keep to sync incrementally with other mirrors after a failover."""
        shared: set[str] = set()
        for other in set(self._list_mirrors()) - {node_id}:
            shared |= self._pins.get(other, set())
            for key, names in self._on_mirror[node_id].items():
                if other in self._on_mirror:
                    shared.update([name for name in names if self.mirror_has_snapshot(other, key, name)][-1:])
                else:
                    shared.update(names[:1])
        return frozenset(shared)

    async def take(self, node_id: str, not_before_s: float, *, is_new: bool = False) -> SnapshotRound:
        """Return a round that includes all writes before `not_before_s` (trio's clock).

        The round is kept until the next `record_mirror_snapshots` for this mirror. If `is_new` is true, even unchanged
        volumes get new snapshots, which a mirror can receive alongside its old ones.
        """
        async with self._lock:
            if is_new:
                self._newest = None
            if self._newest is None or self._newest.at_s < not_before_s:
                # Prune first, so that the snapshots' commit also covers the deletions.
                await self._prune()
                self._newest = await self._take_round(not_before_s)
            self._pins[node_id] |= self._newest.names
            return self._newest

    async def record_own(self, round_id: str, keys: Mapping[str, str], epoch: int, since: Stamp) -> bool:
        """Record the newest round as if this node had received it. Return False if that round is not `round_id`.

        After a handover, the former writer removes its live data, and may be shut down before it receives a round.
        These snapshots are then the only data left if the new writer is lost.

        Args:
            keys: the key of each volume.
            since: a timestamp from before the round was taken.
        """
        async with self._lock:
            if (newest := self._newest) is None or newest.id != round_id:
                return False
            rounds = {
                key: StoredRound(
                    volume=volume,
                    epoch=epoch,
                    id=round_id,
                    snapshot=newest.snapshots[key].path.name,
                    since=since,
                    data_at_s=newest.data_at_s,
                )
                for volume, key in keys.items()
            }
            await self._store.record(rounds, self._held)
            return True

    async def drop_local_round(self) -> None:
        """Undo `record_own`, because this node remains the writer."""
        async with self._lock:
            await self._store.drop_rounds(self._sources)

    async def free_snapshots_if_pool_full(self, node_id: str) -> None:
        """Delete the snapshots kept for an unreachable mirror if the pool is nearly full.

        Those snapshots retain all data that has been overwritten since, and the apps need the space more. The mirror
        then gets a full copy.
        """
        async with self._lock:
            if (
                self._pins.get(node_id) == set()
                or self._store.pool.measure().free_to_minimum_ratio >= _LOW_SPACE_THRESHOLD
            ):
                return
            log.warning("copy_base_dropped", node=node_id, reason="the storage pool is nearly full")
            self.record_mirror_snapshots(node_id, {})
            for key, taken in self._taken.items():
                # Save the lineage, since the newest snapshot may be deleted. If the pool is too full even for this, the
                # mirror later retains a needless copy.
                with suppress(OSError):
                    await self._store.write_lineage_record(key, taken)
            if self._newest is not None and not any(self._newest.names <= pins for pins in self._pins.values()):
                self._newest = None
            await self._prune()

    async def _take_round(self, not_before_s: float) -> SnapshotRound:
        # Try fewer times if freezing was needed before: each attempt costs commits, which would be wasted in every
        # round.
        free_attempts = 2 if self._has_frozen else _UNFROZEN_ATTEMPTS
        switches: Sequence[Path] = ()
        for attempt in range(free_attempts + _FROZEN_ATTEMPTS):
            if attempt == free_attempts:
                switches = await self._find_switches()
            async with freeze(switches):
                taken = await self._try_take_round(trio.current_time() if attempt else not_before_s)
            if taken is not None:
                if switches and not self._has_frozen:
                    log.info("containers_frozen_for_round", containers=len(switches))
                self._has_frozen = bool(switches)
                return taken
            self._are_all_changing = False
        raise OSError("the volumes change too fast for a consistent snapshot")

    async def _try_take_round(self, not_before_s: float) -> SnapshotRound | None:
        earlier = {} if self._newest is None else self._newest.snapshots
        at_s, unchanged = trio.current_time(), dict[str, Snapshot]()
        # Changes are visible only after a commit. If all volumes keep changing, the snapshots' own commit is enough.
        # But a snapshot alone may miss a page that was modified again while the kernel was writing it back.
        if not self._are_all_changing or self._is_exact():
            at_s = await self._store.sync(not_before_s)
            unchanged = await self._store.run_blocking(self._select_unchanged, earlier)
        data_at_s = clock.now_s() - (trio.current_time() - at_s)
        snapshots: Mapping[str, Snapshot] | None = unchanged
        if len(unchanged) < len(self._sources):
            self._number += 1
            new_names = {
                key: lineage.name_snapshot(name, self._run, self._number) for key, name in self._engine_names.items()
            }
            snapshots = await self._store.run_blocking(try_consistent_snapshots, self._sources, unchanged, new_names)
        if snapshots is None:
            return None
        self._needs_pruning |= any(_is_duplicate(snapshots[key], earlier[key]) for key in earlier.keys() - unchanged)
        changed = {key: new for key, new in snapshots.items() if not _is_duplicate(new, earlier.get(key))}
        self._are_all_changing = len(changed) == len(self._sources)
        for key, new in changed.items():
            self._held[key].append(new.path.name)
            self._taken[key] = lineage.update_highest_snapshot_numbers(self._taken[key], [new.path.name])
        snapshots = {**earlier, **changed}
        names = " ".join(snapshots[key].path.name for key in sorted(snapshots))
        round_id = hashlib.sha256(names.encode()).hexdigest()[:16]
        return SnapshotRound(id=round_id, snapshots=snapshots, at_s=at_s, data_at_s=data_at_s)

    def _select_unchanged(self, snapshots: Mapping[str, Snapshot]) -> dict[str, Snapshot]:
        return {
            key: snapshot
            for key, snapshot in snapshots.items()
            if is_unchanged_since_snapshot(self._sources[key], snapshot)
        }

    async def _prune(self) -> None:
        mirrors = self._list_mirrors()
        for gone in self._pins.keys() - set(mirrors):
            del self._pins[gone], self._on_mirror[gone]
        if all(node_id in self._pins for node_id in mirrors):
            self._inherited = set()
        needed = self._inherited.union(*self._pins.values(), () if self._newest is None else self._newest.names)
        held = {key: [name for name in names if name in needed] for key, names in self._held.items()}
        if held != self._held or self._needs_pruning:
            self._held, self._needs_pruning = held, True
            for key, names in held.items():
                await self._store.prune(key, names)
            self._needs_pruning = False


def _is_duplicate(new: Snapshot, earlier: Snapshot | None) -> bool:
    """Return whether both snapshots show the same state of the same subvolume."""
    if earlier is None:
        return False
    return (new.info.parent_uuid, new.info.ctransid) == (earlier.info.parent_uuid, earlier.info.ctransid)
