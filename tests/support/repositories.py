"""Backup repositories in directories, filled without a cluster."""

import secrets
import time
from pathlib import Path
from typing import Any

from consensus.model.backup_selection import FileFilter
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry, make_point_id
from runtime.backups.repository.repository import Repository
from runtime.stores.location import DirectoryLocation

PASSPHRASE = "correct horse battery staple"


async def make_repository(path: Path, incarnation: str = "first") -> Repository:
    """This takes a second, unless the test has lowered `sealing.MEMORY_BYTES`."""
    path.mkdir(exist_ok=True)  # noqa: ASYNC240
    return await Repository.create(DirectoryLocation(path), PASSPHRASE, incarnation)


async def back_up(
    repository: Repository,
    name: str,
    volumes: dict[str, Path],
    *,
    at_s: float | None = None,
    point_id: str = "",
    contents: bytes = b"{}",
    is_doubtful: bool = False,
    is_excluded: FileFilter | None = None,
    **fields: Any,
) -> RecoveryPoint:
    """Store a recovery point of the stack `name`. `volumes` has the directory of each volume."""
    at_s = time.time() if at_s is None else at_s
    point_id, entries = point_id or make_point_id(at_s, secrets.token_hex()), []
    for volume, root in volumes.items():
        previous = await repository.find_previous(name, volume)
        async with repository.begin_files(
            name, point_id, previous, volume=volume, is_doubtful=is_doubtful, is_excluded=is_excluded
        ) as backup:
            await backup.upload(root)
            entries.append(VolumeEntry(name=volume, consistency="stopped", data=await backup.finish()))
    point = RecoveryPoint(
        id=point_id, incarnation=repository.incarnation, name=name, at_s=at_s, volumes=tuple(entries), **fields
    )
    return await repository.write_point(point, contents)
