"""Where a repository keeps WAL, and which recovery points are its base backups. This also runs without a daemon."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable

from consensus.clock_steps import NO_STEPS, Steps
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from runtime.backups.repository.errors import ObjectLost
from runtime.backups.repository.names import name_base
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups.names import BackupName

WAL = "wal"
WINDOW_S = 7 * 86400.0
"""Older points are no base backups, or the oldest monthly point would keep all WAL since."""
_FEWEST_BASES = 2


def list_snapshots(points: Iterable[RecoveryPoint], volume: str) -> list[tuple[RecoveryPoint, VolumeEntry]]:
    entries = ((point, entry) for point in points for entry in point.volumes)
    return [(point, entry) for point, entry in entries if entry.name == volume and entry.consistency == "snapshot"]


def select_bases(
    snapshots: Iterable[tuple[RecoveryPoint, VolumeEntry]], now_s: float = math.inf, steps: Steps = NO_STEPS
) -> list[BackupName]:
    """`snapshots` has the newest of each incarnation first."""
    lines: dict[tuple[str, str], list[BackupName]] = defaultdict(list)
    for point, entry in snapshots:
        newer = lines[point.incarnation, entry.line]
        at_s = point.at_s + steps.delay_s(point.at_s)
        if len(newer) < _FEWEST_BASES or at_s >= min(newer[0].began_s, now_s) - WINDOW_S:
            newer.append(name_base(point, entry))
    return [name for names in lines.values() for name in names]


async def remove_stack_wal(repository: Repository, stack: str) -> None:
    """Delete this incarnation's WAL of a stack that has neither apps nor recovery points. Raises StoreError."""
    try:
        await repository.list_all_points(stack)
    except ObjectLost:
        # The WAL goes when a person deletes the point whose manifest is absent.
        return
    for volume in await repository.open_folder(WAL, stack).list_folders():
        folder = repository.open_folder(WAL, stack, volume)
        await folder.remove_many(list(await folder.list_sizes()))
