"""Downloads a volume's data into a new copy during a stack restore.

A database dump is loaded later, after the new copy has been swapped in for the old one.
"""

from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import dropwhile
from pathlib import Path
from typing import IO, cast

import msgspec
import trio

from consensus.log.feature_levels import RECOVERY_GAP_ALERTS
from consensus.model.app_spec import AppSpec
from consensus.model.backup import Dump
from consensus.model.backup_selection import make_exclusion_filter
from consensus.model.migration_record import MigrationRecords
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from consensus.model.restore import Restore, VolumeRestore
from consensus.model.sizes_and_durations import format_size
from consensus.model.task import TaskState
from consensus.model.volume_copies import is_pooled
from consensus.queries.backups.backup_checks import list_damaged_points
from consensus.queries.backups.database_dumps import list_replicas_mounting_volume
from consensus.queries.backups.restores import find_volume, find_volume_key, has_data
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.copy_records import find_live_copy
from runtime.backups.repository.errors import (
    SALVAGED,
    RepositoryDamaged,
    format_truncated_paths,
    warn_of_lost_excluded_files,
)
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_opener import RepositoryOpener
from runtime.backups.restore.schedule_sources import ScheduleSources
from runtime.databases.workbench import Workbench
from runtime.engine.base import VolumeState
from runtime.node import disks
from runtime.preloading import preloaded
from runtime.stores.store import StoreError
from runtime.volumes.archives.archive import contents
from runtime.volumes.backups.dump_execution import DumpCommandRunner, StderrTail
from runtime.volumes.backups.dump_format import unpack_dump
from runtime.volumes.backups.dump_restores import inspect_dump
from runtime.volumes.copying.excluded_files import keep_excluded
from runtime.volumes.data import VolumeData
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.pool import btrfs
from runtime.volumes.results import DumpFailed, VolumeNotHere, VolumeStorageFull
from runtime.volumes.sync.last_sync_record import write_sync_record
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread
lazy from runtime.backups.repository.restic.restoring import holds_interrupted_restore
lazy from runtime.backups.restore.recovery_point_replay import plan_replay, run_replay


@dataclass(eq=False)
class FetchProgress:
    """The progress and results of fetching one volume."""

    fetched_bytes: int = 0
    until_s: float = 0.0
    migrations: MigrationRecords = ()
    wal_gap: str = ""
    warnings: list[str] = field(default_factory=list)

    def add(self, size_bytes: int) -> None:
        self.fetched_bytes += size_bytes


class VolumeFetcher:
    """Fetches volumes and loads dumps for restores. All methods raise VolumeError, StoreError and NoSuchPoint."""

    def __init__(
        self,
        provider: VolumeProvider,
        data: VolumeData,
        dumps: DumpCommandRunner,
        repositories: RepositoryOpener,
        workbench: Workbench,
        schedules: ScheduleSources,
    ) -> None:
        self.schedules = schedules
        self._provider = provider
        self._data = data
        self._dumps = dumps
        self._repositories = repositories
        self._workbench = workbench
        self._promised_bytes: dict[FetchProgress, int] = {}

    def _find_volume_key(self, row: Restore, volume: VolumeRestore) -> str:
        return find_volume_key(self._provider.state(), row.stack, volume.name)

    async def choose_copy_name(self, row: Restore, volume: VolumeRestore) -> str:
        """Return the name of the last attempt's copy if its download can be resumed, otherwise a new name."""
        found = await self._data.find_staging_copy(volume.engine_name) if volume.engine_name else None
        if found is not None and await trio.to_thread.run_sync(holds_interrupted_restore, Path(found.path)):
            return volume.engine_name
        return self._provider.new_name(self._find_volume_key(row, volume), pooled=volume.pooled)

    @preloaded
    async def fetch(self, row: Restore, volume: VolumeRestore, engine_name: str, tally: FetchProgress) -> None:
        """Create and fill the copy `engine_name`. For a dump, the copy stays empty and the dump is only checked."""
        origin = volume.origin if volume.source == "snapshot" else ""
        try:
            async with self._data.open_staging_copy(
                self._find_volume_key(row, volume), engine_name, origin, holds_interrupted_restore
            ) as (
                copy,
                is_filled,
            ):
                with translate_disk_errors(volume.name):
                    if origin and not is_filled:
                        self._reserve_disk_space(copy, (await self._data.usage(origin)).size_bytes, tally)
                        await self._data.copy_files(origin, copy)
                    elif volume.backup is not None and volume.backup.schedule:
                        self._reserve_disk_space(copy, volume.size_bytes, tally)
                        key = self._find_volume_key(row, volume)
                        tally.migrations = await self.schedules.fetch(key, volume.backup, copy)
                    elif volume.source in ("archive", "dump"):
                        await self._download(row, volume, copy, tally)
        except RepositoryDamaged as error:
            if row.kind not in ("restore", "cluster") or volume.backup is not None:
                raise
            raise RepositoryDamaged(f"{error}{await self._suggest_older_point(row)}") from error
        finally:
            self._promised_bytes.pop(tally, None)

    async def _suggest_older_point(self, row: Restore) -> str:
        """Return advice that names the next older recovery point that is not known to be damaged, or ""."""
        source, state = row.source, self._provider.state()
        try:
            listing = await self._repositories.open(source.access).list_points(source.stack, source.incarnation)
        except StoreError as error:
            return f"; older recovery points cannot be listed: {error}"
        damaged = list_damaged_points(get_stack_backup_state(state, source.stack))
        for point in dropwhile(lambda each: each.id != source.point, listing.points):
            if point.complete and point.id != source.point and point.id not in damaged:
                option = f"--point {point.id}"
                if source.access is None and source.stack == row.stack:
                    option = f"hivemind backup restore {row.stack}{_format_volume_options(row)} {option}"
                return f"; `{option}` restores an older recovery point instead"
        return ""

    async def _download(self, row: Restore, volume: VolumeRestore, copy: VolumeState, tally: FetchProgress) -> None:
        repository, point, entry = await self._find_backup_entry(row, volume)
        if entry.dump:
            self._reserve_disk_space(copy, (await _inspect_dump(repository, point, entry))[0], tally)
            return
        replay, server = None, self._find_database_spec(row, volume) if volume.replays_wal else None
        if server is not None:
            replay, tally.warnings = await plan_replay(repository, point, entry, salvages=row.source.salvages)
            # Nobody may be watching a disaster recovery, whereas a user has asked for any other restore.
            if row.kind == "cluster" and self._provider.state().feature_level >= RECOVERY_GAP_ALERTS:
                tally.wal_gap = "; ".join(tally.warnings)
        if replay is not None and server is not None:
            # Pull the image first, because the download would be useless without it.
            await self._workbench.ensure_image(server)
        if replay is not None and replay.chain.backup != point.id:
            _, point, entry = await self._find_backup_entry(row, volume, replay.chain.backup)

        async def reserve(size_bytes: int) -> None:
            present_bytes = (await trio.to_thread.run_sync(contents, Path(copy.path))).size_bytes
            self._reserve_disk_space(copy, max(0, size_bytes - present_bytes), tally)

        lost: list[str] | None = [] if row.source.salvages else None
        await repository.restore_files(point, entry, Path(copy.path), tally.add, lost=lost, reserve=reserve)
        if lost:
            tally.warnings.append(
                f"volume {volume.name}: {format_truncated_paths(lost)} could not be restored: {SALVAGED}"
            )
        if entry.sync_base is not None:
            try:
                base = await repository.read_record(point, entry.sync_base)
            except RepositoryDamaged as error:
                if lost is None:
                    raise RepositoryDamaged(f"{error}; `--salvage` restores the files without it") from error
                tally.warnings.append(f"volume {volume.name}: the checksums of its last deploy are lost: {error}")
            else:
                await trio.to_thread.run_sync(write_sync_record, Path(copy.path), base)
        if replay is not None and server is not None:
            command = f"hivemind backup restore {row.source.stack}{_format_volume_options(row)}"
            command += " --salvage" * row.source.salvages
            await run_replay(self._workbench, replay, server, copy.name, command)
            tally.until_s = replay.chain.until_ms / 1000

    def _reserve_disk_space(self, copy: VolumeState, size_bytes: int, tally: FetchProgress) -> None:
        """Reserve disk space, or raise VolumeStorageFull if the data would fill the disk that running apps use.

        Space reserved by concurrent fetches counts as used.
        """
        pool = self._provider.pool
        # A directory with a quota reports that quota instead of its disk's size.
        disk = (
            pool.measure() if pool is not None and is_pooled(copy.name) else disks.measure_disk(Path(copy.path).parent)
        )
        others = sum(max(0, size - each.fetched_bytes) for each, size in self._promised_bytes.items())
        if disks.DiskSpace(disk.total, disk.free - others - size_bytes).free_to_minimum_ratio < 1:
            raise VolumeStorageFull(
                f"the restore needs {format_size(size_bytes + others)} and a reserve in addition to the current data,"
                f" and node {self._provider.node_id} has {disk}"
            )
        self._promised_bytes[tally] = size_bytes

    def _find_database_spec(self, row: Restore, volume: VolumeRestore) -> AppSpec | None:
        if row.contents is not None:
            return row.contents.objects.apps.get(volume.app)
        app = find_row_by_name(self._provider.state(), "apps", row.stack, volume.app)
        return None if app is None else app.spec

    async def _find_backup_entry(
        self, row: Restore, volume: VolumeRestore, point_id: str = ""
    ) -> tuple[Repository, RecoveryPoint, VolumeEntry]:
        repository = self._repositories.open(row.source.access)
        await repository.check()
        source = row.get_source(volume.backup)
        point = await repository.find_point(source.stack, point_id or source.point, source.incarnation)
        entry = next((each for each in point.volumes if each.name == volume.name), None)
        if entry is None or bool(entry.dump) != (volume.source == "dump"):
            raise RepositoryDamaged(f"recovery point {point.id} has changed during the restore")
        return repository, point, entry

    async def keep_excluded(self, row: Restore, volume: VolumeRestore) -> list[str]:
        """Copy the excluded files from the stopped stack's volume into the new copy, and return any warnings."""
        state, is_excluded = self._provider.state(), make_exclusion_filter(*volume.keeps)
        present = find_volume(state, row.stack, volume.name)
        if present is None or is_excluded is None or not has_data(state, present):
            return []
        copy = await self._data.find_staging_copy(volume.engine_name)
        if copy is None or present.node_id != volume.node_id:
            raise VolumeNotHere("its excluded files cannot be kept, because its data has moved: restore it again")
        async with self._data.open_for_reading(present.name) as (live, _):
            with translate_disk_errors(volume.name):
                lost = await trio.to_thread.run_sync(keep_excluded, Path(live.path), Path(copy.path), is_excluded)
                await trio.to_thread.run_sync(btrfs.sync, Path(copy.path))
        return warn_of_lost_excluded_files(f"volume {volume.name}", lost)

    def can_load_dump(self, row: Restore, volume: VolumeRestore) -> bool:
        tasks = list_replicas_mounting_volume(self._provider.state(), self._find_volume_key(row, volume), volume.app)
        return any(task.status.state is TaskState.RUNNING for task in tasks)

    async def load(self, row: Restore, volume: VolumeRestore) -> list[str]:
        """Load the dump into the database, replacing anything that an interrupted load left. Return any warnings."""
        if volume.backup is not None and volume.backup.schedule:
            return await self.schedules.load_dump(self._find_volume_key(row, volume), volume, volume.backup)
        repository, point, entry = await self._find_backup_entry(row, volume)
        key, stderr = self._find_volume_key(row, volume), StderrTail()
        with self._dumps.reserve(key), translate_disk_errors(volume.name):
            size_bytes, variables = await _inspect_dump(repository, point, entry)
            task = await self._dumps.find_replica(key, volume.app)
            live = find_live_copy(self._provider.state(), key, self._provider.node_id)
            if live is None or live.engine_name != volume.engine_name:
                raise VolumeNotHere("the volume's data was replaced during the restore")
            try:
                await self._dumps.run_preset_function(entry.dump, "prepare", task, stderr, variables)
                async with (
                    repository.read_volume(point, entry) as pieces,
                    aclosing(iterate_in_thread(unpack_dump(cast(IO[bytes], BlockingChunkReader(pieces))))) as output,
                ):
                    await self._dumps.load(_parse_dump_preset(entry), task, output, size_bytes, stderr)
            except DumpFailed as error:
                raise DumpFailed(stderr.append_to_error(f"{volume.app} did not load the dump: {error}")) from error
        return [f"volume {volume.name}: {each}" for each in stderr.warnings]


def _format_volume_options(row: Restore) -> str:
    """Return the options with which a repeated restore replaces the same volumes."""
    return "".join(f" --volume {each.name}" for each in row.volumes) if row.has_only_data else ""


def _parse_dump_preset(entry: VolumeEntry) -> Dump:
    try:
        return msgspec.convert({"preset": entry.dump}, Dump)
    except msgspec.ValidationError:
        raise RepositoryDamaged(f"this version cannot load a dump of type {entry.dump!r:.40}") from None


async def _inspect_dump(repository: Repository, point: RecoveryPoint, entry: VolumeEntry) -> tuple[int, dict[str, str]]:
    async with repository.read_volume(point, entry) as pieces:
        return await trio.to_thread.run_sync(
            inspect_dump, _parse_dump_preset(entry), cast(IO[bytes], BlockingChunkReader(pieces))
        )
