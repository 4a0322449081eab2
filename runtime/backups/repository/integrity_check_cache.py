"""Caches the results of the last full integrity check of a stack's backups.

That check walks the directory trees of all recovery points, so a large stack gets it only once a day.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field

from consensus.model.recovery_point import RecoveryPoint
from runtime.backups.repository.restic.store import DATA, INDEX, MARKS, ResticStore

SMALL_COST = 10_000
"""The number of files up to which a full integrity check is cheap enough to run after every backup."""
_POINT_COST = 500
_INTERVAL_S = 22 * 3600.0
"""The interval between full checks. It is less than a day, so that every daily backup gets one, even across a daylight
saving change.
"""


def is_due(last_s: float, now_s: float, points: Iterable[RecoveryPoint]) -> bool:
    """Return whether an expensive check should run again: about a day has passed, or the points are small."""
    return abs(now_s - last_s) >= _INTERVAL_S or is_small(points)


def is_small(points: Iterable[RecoveryPoint]) -> bool:
    """Return whether walking these points is cheap. Each MiB counts as one file."""
    costs = (_POINT_COST + (each.size_bytes >> 20) + sum(v.data.files for v in each.volumes) for each in points)
    return sum(costs) <= SMALL_COST


@dataclass
class LastCheck:
    """The in-memory check results for one stack. Losing them only causes extra checks.

    Attributes:
        walked_s, whole, packs: `walked_s` is when the directory trees were last walked. `whole` holds the IDs of the
            points that had all their blobs then, and `packs` the size of each pack. A new point is added to `whole`,
            since its backup has already checked its blobs.
        read_s, intact: when the small metadata objects were last read, and whether each corrupt or formerly corrupt
            object was readable then.
        collected_s, deferred: when unused packs were last deleted, and the deletion markers (tombstones) whose packs
            have not been deleted yet.
    """

    walked_s: float = -math.inf
    whole: set[str] = field(default_factory=set)
    packs: dict[str, int] = field(default_factory=dict)
    read_s: float = -math.inf
    intact: dict[str, bool] = field(default_factory=dict)
    collected_s: float = -math.inf
    deferred: set[str] = field(default_factory=set)

    def record_full_check(self, at_s: float, whole: Iterable[str], packs: dict[str, int]) -> None:
        self.walked_s, self.whole, self.packs = at_s, set(whole), dict(packs)

    async def invalidate_if_damage_suspected(self, store: ResticStore) -> bool:
        """Return whether the listings suggest damage, and if so, discard the cached result. Raises StoreError."""
        indexes, marks, packs = [await store.list_sizes(folder) for folder in (INDEX, MARKS, DATA)]
        # Each pack has its own index file.
        has_changed = bool(marks) or len(indexes) != len(packs) or not self.packs.items() <= packs.items()
        self.packs = packs
        if has_changed:
            self.whole = set()
        return has_changed
