"""Reads a recovered volume from the sources other than recovery points: volume backups and WAL archives."""

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import IO, cast

import trio
from msgspec.structs import replace

from consensus.model.backup import BackupSpec
from consensus.model.migration_record import MigrationRecords
from consensus.model.restore import BackupReference, VolumeRestore
from consensus.queries.backups.database_dumps import add_dump_loader
from consensus.queries.backups.recovery_options import format_wal_restore_command
from consensus.queries.backups.restores import find_volume_key
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.copy_records import find_live_copy
from runtime.databases.peer_calls import Restored, RestoreRequest
from runtime.engine.base import VolumeState
from runtime.volumes.archives.archive import ArchiveError
from runtime.volumes.backups.dump_execution import DumpCommandRunner, StderrTail
from runtime.volumes.backups.dump_format import unpack_dump
from runtime.volumes.backups.dump_restores import inspect_dump
from runtime.volumes.backups.naming_and_retention import BackupName, parse_backup_name
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.results import ArchiveRefused, BackupMissing, DatabaseFailed, DumpFailed, VolumeNotHere
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread


class ScheduleSources:
    """Runs a restore's steps for the volumes whose `backup` has a schedule. All methods raise VolumeError."""

    def __init__(
        self,
        provider: VolumeProvider,
        data: VolumeData,
        backups: VolumeBackups,
        dumps: DumpCommandRunner,
        restore_database: Callable[[RestoreRequest], Awaitable[Restored]],
    ) -> None:
        self._provider = provider
        self._data = data
        self._backups = backups
        self._dumps = dumps
        self._restore_database = restore_database

    async def fetch(self, key: str, backup: BackupReference, copy: VolumeState) -> MigrationRecords:
        """Unpack a backup into the empty `copy`, or only verify it if it is a dump. Return its migration records."""
        spec, name = self._find_backup(backup)
        if name.dump:
            await self._inspect_dump(spec, backup)
            return await self._backups.read_dump_migrations(spec, name)
        async with self._backups.read(backup.schedule, backup.name) as chunks:
            return await self._data.unpack(key, copy, chunks)

    async def load_dump(self, key: str, volume: VolumeRestore, backup: BackupReference) -> list[str]:
        """Load a dump into the running database, and return any warnings."""
        spec, stderr = self._find_backup(backup)[0], StderrTail()
        with self._dumps.reserve(key):
            size_bytes, variables = await self._inspect_dump(spec, backup)
            task = await self._dumps.find_replica(key, volume.app)
            live = find_live_copy(self._provider.state(), key, self._provider.node_id)
            if live is None or live.engine_name != volume.engine_name:
                raise VolumeNotHere("the volume's data was replaced during the restore")
            dump = self._dumps.require_approved_dump(spec, task)
            try:
                if dump.preset:
                    await self._dumps.run_preset_function(dump.preset, "prepare", task, stderr, variables)
                async with (
                    self._backups.read(backup.schedule, backup.name) as chunks,
                    aclosing(iterate_in_thread(unpack_dump(cast(IO[bytes], BlockingChunkReader(chunks))))) as output,
                ):
                    await self._dumps.load(dump, task, output, size_bytes, stderr)
            except DumpFailed as error:
                raise DumpFailed(stderr.append_to_error(f"{volume.app} did not load the dump: {error}")) from error
        return [f"volume {volume.name}: {each}" for each in stderr.warnings]

    async def replay_wal(self, stack: str, volume: VolumeRestore) -> Restored:
        """Restore a database up to its last archived commit, into a new copy."""
        state = self._provider.state()
        if volume.backup is None or (app := find_row_by_name(state, "apps", stack, volume.app)) is None:
            raise BackupMissing(f"database {volume.app} was deleted")
        key = find_volume_key(state, stack, volume.name)
        request = RestoreRequest(app=app.name, at_s=None, into=key, history=volume.backup.name, replaces=True)
        if (plan := await self._restore_database(replace(request, dry_run=True))).image is not None:
            raise DatabaseFailed(
                f"the archive is of PostgreSQL {plan.major}, and a recovery changes no image: run"
                f" `{format_wal_restore_command(app.name, stack, history=volume.backup.name)}`"
            )
        return await self._restore_database(request)

    def _find_backup(self, backup: BackupReference) -> tuple[BackupSpec, BackupName]:
        if (name := parse_backup_name(backup.name)) is None:
            raise BackupMissing(f"{backup.name!r} is not the name of a backup")
        spec = self._backups.require_schedule_spec(backup.schedule)
        return add_dump_loader(self._provider.state(), spec, name.dump), name

    async def _inspect_dump(self, spec: BackupSpec, backup: BackupReference) -> tuple[int, dict[str, str]]:
        try:
            async with self._backups.read(backup.schedule, backup.name) as chunks:
                reader = cast(IO[bytes], BlockingChunkReader(chunks))
                return await trio.to_thread.run_sync(inspect_dump, spec.dump, reader)
        except ArchiveError as error:
            raise ArchiveRefused(f"{backup.name} is damaged: {error}") from error
