"""Restores the host paths on this node from a backup. Each step can be repeated after a daemon restart."""

import os
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import trio

from consensus.model.backup_selection import make_exclusion_filter
from consensus.model.restore import PathRestore, Restore
from runtime.backups.repository.errors import (
    SALVAGED,
    RepositoryDamaged,
    format_truncated_paths,
    warn_of_lost_excluded_files,
)
from runtime.backups.repository_opener import RepositoryOpener
from runtime.volumes.host_paths.content_swap import BEFORE, NEW, WorkDirectory, open_work_directory, require_disk_space
from runtime.volumes.host_paths.safe_access import HostPathAccess, translate_path_errors
from runtime.volumes.pool import btrfs
from runtime.volumes.results import VolumeError
lazy from runtime.backups.repository.restic.restoring import holds_interrupted_restore


class HostPathRestorer:
    """Fetches, applies and discards host path restores.

    The steps return warnings, and raise VolumeError, StoreError and NoSuchPoint.
    """

    def __init__(self, access: HostPathAccess, repositories: RepositoryOpener) -> None:
        self._access, self._repositories = access, repositories
        self._locks: dict[str, trio.Lock] = defaultdict(trio.Lock)

    @asynccontextmanager
    async def _open_work_directory(
        self, wanted: PathRestore, *, creates_parents: bool = True
    ) -> AsyncIterator[WorkDirectory]:
        # The thread of a cancelled step may still be moving files when the undo begins.
        async with self._locks[wanted.path], self._access.open(wanted.path, creates_parents=creates_parents) as place:
            with translate_path_errors(wanted.path), ExitStack() as stack:
                yield await trio.to_thread.run_sync(
                    stack.enter_context, open_work_directory(place, is_file=wanted.is_file)
                )

    async def fetch(self, row: Restore, wanted: PathRestore) -> list[str]:
        """Download the new contents or, for an undo, check that the previous contents still exist."""
        async with self._open_work_directory(wanted) as work:
            if wanted.origin:
                if not await trio.Path(work.path, BEFORE + wanted.origin).exists():
                    raise VolumeError(f"{work.real}/{BEFORE}{wanted.origin} with the previous contents was deleted")
                return []
            work.require_not_writable_by_containers()
            repository, source = self._repositories.open(row.source.access), row.get_source(wanted.backup)
            await repository.check()
            point = await repository.find_point(source.stack, source.point, source.incarnation)
            entries = (
                each
                for each in point.volumes
                if (each.name == wanted.volume if wanted.volume else each.host_path == wanted.path)
            )
            if (entry := next(entries, None)) is None:
                raise RepositoryDamaged(f"recovery point {point.id} has changed during the restore")
            new = await trio.to_thread.run_sync(_prepare_download, work, wanted)
            lost: list[str] | None = [] if source.salvages else None

            async def reserve(size_bytes: int) -> None:
                await trio.to_thread.run_sync(require_disk_space, new, size_bytes, "the restore")

            await repository.restore_files(point, entry, new, lost=lost, reserve=reserve)
            if wanted.is_file and len(await trio.to_thread.run_sync(os.listdir, new)) != 1:
                raise RepositoryDamaged(f"recovery point {point.id} does not have the file {wanted.path}")
            await trio.to_thread.run_sync(btrfs.sync, new)
        return (
            [f"host path {wanted.path}: {format_truncated_paths(lost)} could not be restored: {SALVAGED}"]
            if lost
            else []
        )

    async def apply(self, _row: Restore, wanted: PathRestore) -> list[str]:
        incoming = BEFORE + wanted.origin if wanted.origin else NEW + wanted.token
        async with self._open_work_directory(wanted) as work:
            old = trio.Path(work.path, BEFORE + wanted.token)
            if not (wanted.origin or await old.exists() or await trio.Path(work.path, incoming).exists()):
                raise VolumeError(f"the download in {work.real} was deleted")
            lost = await trio.to_thread.run_sync(
                work.exchange, incoming, old.name, make_exclusion_filter(*wanted.keeps)
            )
            warnings = warn_of_lost_excluded_files(f"host path {wanted.path}", lost)
            if await old.exists() and list(await old.iterdir()):
                warnings.append(
                    f"the previous contents of {wanted.path} stay in {work.real}/{old.name} on node {wanted.node_id}"
                    " until you delete them"
                )
        return warnings

    async def discard(self, wanted: PathRestore) -> None:
        """Delete the download of a restore that has ended without using it."""
        async with self._open_work_directory(wanted, creates_parents=False) as work:
            await trio.to_thread.run_sync(partial(work.remove_downloads, only=NEW + wanted.token))


def _prepare_download(work: WorkDirectory, wanted: PathRestore) -> Path:
    new = work.path / (NEW + wanted.token)
    work.remove_downloads(but=new.name if holds_interrupted_restore(new) else "")
    new.mkdir(0o700, exist_ok=True)
    return new
