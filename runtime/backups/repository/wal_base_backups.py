"""The layout of PostgreSQL WAL archives in a backup repository, and which recovery points are their base backups.

This module also works without a daemon.
"""

import math
from collections import defaultdict
from collections.abc import Iterable

from consensus.clock_steps import NO_STEPS, ClockJumps
from consensus.encoding.timestamp import format_utc
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from runtime.backups.repository.errors import ObjectLost
from runtime.backups.repository.object_names import make_base_backup_name
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups.naming_and_retention import BackupName

WAL = "wal"
WINDOW_S = 7 * 86400.0
"""The maximum age of a recovery point that counts as a base backup.

Without this limit, the oldest monthly point would retain all WAL written since then.
"""
_MIN_BASES = 2


def describe_missing_archive(point: RecoveryPoint, volume: str) -> str:
    """Return the warning for a database's volume that has no archived WAL at all."""
    return (
        f"volume {volume}: the repository has no WAL archive of this database, so it lacks all commits after"
        f" {format_utc(math.floor(point.at_s))}. If the repository is a copy, check that it has the folder"
        f" clusters/{point.incarnation}/{WAL}"
    )


def list_snapshot_consistent_backups(
    points: Iterable[RecoveryPoint], volume: str
) -> list[tuple[RecoveryPoint, VolumeEntry]]:
    entries = ((point, entry) for point in points for entry in point.volumes)
    return [(point, entry) for point, entry in entries if entry.name == volume and entry.consistency == "snapshot"]


def select_base_backups(
    snapshots: Iterable[tuple[RecoveryPoint, VolumeEntry]], now_s: float = math.inf, steps: ClockJumps = NO_STEPS
) -> list[BackupName]:
    """Return the volume snapshots that serve as base backups for WAL replay.

    `snapshots` must be ordered newest first within each cluster incarnation.
    """
    lines: dict[tuple[str, str], list[BackupName]] = defaultdict(list)
    for point, entry in snapshots:
        newer = lines[point.incarnation, entry.line]
        at_s = point.at_s + steps.delay_s(point.at_s)
        if len(newer) < _MIN_BASES or at_s >= min(newer[0].began_s, now_s) - WINDOW_S:
            newer.append(make_base_backup_name(point, entry))
    return [name for names in lines.values() for name in names]


async def remove_stack_wal(repository: Repository, stack: str) -> None:
    """Delete this cluster's WAL for a stack that has neither apps nor recovery points. Raises StoreError."""
    try:
        await repository.list_own_points_strictly(stack)
    except ObjectLost:
        # The WAL is deleted once a user deletes the point whose manifest is missing.
        return
    for volume in await repository.open_folder(WAL, stack).list_folders():
        folder = repository.open_folder(WAL, stack, volume)
        await folder.remove_many(list(await folder.list_sizes()))
