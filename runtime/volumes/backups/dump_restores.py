"""Restores stored database dumps into the apps on this node."""

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import IO, cast

import structlog
import trio
from msgspec import Struct

from consensus.commands import EndDumpLoad
from consensus.log.feature_levels import MIGRATION_RECORDS
from consensus.model.backup import BackupSpec, Dump
from consensus.model.migration_record import MigrationRecords
from consensus.model.volume_copies import DumpLoad, LiveCopy, copy_id
from consensus.queries.backups.database_dumps import add_dump_loader, list_replicas_mounting_volume
from consensus.queries.backups.undo_copies import describe_retention, supports_undo
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.engine.base import VolumeState
from runtime.engine.errors import EngineError
from runtime.supervision.error_boundary import report_error
from runtime.supervision.workers import KeyedTaskSet
from runtime.volumes.archives.archive import ArchiveError
from runtime.volumes.backups.dump_execution import DumpCommandRunner, StderrTail
from runtime.volumes.backups.dump_format import unpack_dump, verify_dump_and_get_size
from runtime.volumes.backups.mysql_dump_inspection import inspect_mysql_dump
from runtime.volumes.backups.naming_and_retention import BackupName, parse_backup_name
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.results import (
    ArchiveRefused,
    DumpFailed,
    LoadedDump,
    VolumeError,
    VolumeNotHere,
    VolumeStorageFull,
)
from runtime.volumes.thread_streams import BlockingChunkReader, iterate_in_thread

log = structlog.get_logger()

_RETRY_S = 2.0
_REPAIR_S = 300.0
_REPORT_S = 60.0


class RestoreDumpRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Asks a node to load the dump `backup` of `schedule` into the app that mounts `volume`.

    `app` is the app's unqualified name. If `require_undo` is true, nothing is loaded unless an undo copy of the current
    data can be made.
    """

    schedule: str
    backup: str
    volume: str
    app: str
    require_undo: bool = False


class _DumpLoadProgress(Struct):
    """The load in progress and the engine name of its target copy. Set once the database may have changed."""

    load: DumpLoad | None = None
    engine_name: str = ""


class DumpRestores:
    """Runs dump restores, and recovers from interrupted ones.

    Restores run as tasks of `run`, so a client that disconnects cannot leave a database half loaded. The cluster state
    records each load from before its first change until it ends. If the daemon or its machine dies in between, the next
    daemon that has the volume repairs the database, or asks the cluster to roll the volume back to its undo copy.
    """

    def __init__(
        self,
        backups: VolumeBackups,
        commands: DumpCommandRunner,
        data: VolumeData,
        provider: VolumeProvider,
        *,
        fsm: StateMachine,
        proposer: Proposer,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._backups = backups
        self._commands = commands
        self._data = data
        self._provider = provider
        self._fsm = fsm
        self._proposer = proposer
        self._caught_up = caught_up
        self._send, self._receive = trio.open_memory_channel[Callable[[], Awaitable[None]]](0)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_for_interrupted_loads)
            async for work in self._receive:
                nursery.start_soon(work)

    async def _watch_for_interrupted_loads(self) -> None:
        await self._caught_up()
        async with trio.open_nursery() as nursery:
            workers, node_id = KeyedTaskSet(nursery), self._provider.node_id
            while True:
                copies = self._fsm.state.live_copies
                loads = [(each, each.load) for each in copies.values() if each.load and each.node_id == node_id]
                workers.update(
                    {
                        (copy.engine_name, load): (
                            f"volume {copy.volume}",
                            partial(self._recover_orphaned_load, copy, load),
                        )
                        for copy, load in loads
                    }
                )
                await self._fsm.wait_for_change(live_copies=copies)

    async def _recover_orphaned_load(self, copy: LiveCopy, load: DumpLoad) -> None:
        """Finish a recorded load that no restore in this daemon is handling, such as one left by a crash.

        This task is cancelled when the load leaves the cluster state.
        """
        while True:
            if not self._commands.is_volume_locked(copy.volume):
                with self._commands.reserve(copy.volume):
                    if await self._recover_from_failed_load(copy.volume, copy.engine_name, load):
                        return
            await trio.sleep(_RETRY_S)

    async def restore(self, request: RestoreDumpRequest) -> LoadedDump:
        """Verify the whole dump, then load it, and return its uncompressed size. Raises VolumeError."""
        done = trio.Event()
        result: LoadedDump | VolumeError = DumpFailed("the node's daemon stopped during the restore")

        async def work() -> None:
            nonlocal result
            try:
                result = await self._restore(request)
                log.info("dump_restored", schedule=request.schedule, backup=request.backup, app=request.app)
            except VolumeError as error:
                log.warning("dump_not_restored", schedule=request.schedule, backup=request.backup, reason=str(error))
                result = error
            except Exception as error:
                report_error(f"backup schedule {request.schedule}", error)
                result = DumpFailed(f"unexpected error: {error!r}")
            finally:
                done.set()

        await self._send.send(work)
        await done.wait()
        if isinstance(result, VolumeError):
            raise result
        return result

    async def _restore(self, request: RestoreDumpRequest) -> LoadedDump:
        schedule, name = request.schedule, request.backup
        spec, parsed, stderr = self._backups.require_schedule_spec(schedule), parse_backup_name(name), StderrTail()
        spec = spec if parsed is None else add_dump_loader(self._fsm.state, spec, parsed.dump)
        if parsed is None or spec.dump is None or parsed.dump != spec.dump.kind:
            raise DumpFailed(f"the commands of schedule {schedule!r} differ from those that created {name!r}")
        progress = _DumpLoadProgress()
        with self._commands.reserve(request.volume):
            try:
                with trio.move_on_after(spec.timeout_s):
                    return await self._verify_and_load_dump(request, spec, parsed, stderr, progress)
                failure: VolumeError = DumpFailed(
                    stderr.append_to_error(f"{name} was not restored within {spec.timeout}")
                )
            except ArchiveError as error:
                failure = ArchiveRefused(f"{name} is damaged: {error}")
            except DumpFailed as error:
                failure = DumpFailed(stderr.append_to_error(f"{name} was not restored: {error}"))
            except VolumeError as error:
                failure = error
            if progress.load is None:
                raise failure
            await self._recover_from_failed_load(request.volume, progress.engine_name, progress.load)
        raise type(failure)(f"{failure}. {self._describe_data_after_failure(request.volume, progress)}") from failure

    async def _verify_and_load_dump(
        self,
        request: RestoreDumpRequest,
        spec: BackupSpec,
        dump: BackupName,
        stderr: StderrTail,
        progress: _DumpLoadProgress,
    ) -> LoadedDump:
        schedule, name, volume = request.schedule, request.backup, request.volume
        async with self._backups.read(schedule, name) as pieces:
            size_bytes, variables = await trio.to_thread.run_sync(
                inspect_dump, spec.dump, cast(IO[bytes], BlockingChunkReader(pieces))
            )
        migrations = await self._backups.read_dump_migrations(spec, dump)
        task = await self._commands.find_replica(volume, request.app)
        preset = self._commands.require_approved_dump(spec, task).preset or ""
        if preset:
            await self._commands.run_preset_function(preset, "prepare", task, stderr, variables)
        found = await self._find_data(volume)
        undo_id, remark = await self._make_undo_copy(request)
        load = DumpLoad(backup=name, app=request.app, preset=preset, undo_id=undo_id)
        async with self._backups.read(schedule, name) as pieces:
            # Start a new data lineage (history of the volume's data), so that the last backup from before the restore
            # does not expire.
            await self._provider.confirm_copy_is_live(volume, found, load if supports_undo(self._fsm.state) else None)
            progress.load, progress.engine_name = load, found.name
            async with aclosing(iterate_in_thread(unpack_dump(cast(IO[bytes], BlockingChunkReader(pieces))))) as output:
                await self._commands.load(
                    self._commands.require_approved_dump(spec, task), task, output, size_bytes, stderr
                )
        # A restore that has succeeded must not be rolled back because of its timeout.
        with trio.CancelScope(shield=True, deadline=trio.current_time() + _REPORT_S):
            await self._record_dump_load_end(volume, found.name, is_whole=True, migrations=migrations)
        self._require_load_end_recorded(volume, found.name)
        return LoadedDump(size_bytes, 0, ". ".join([remark, *(f"Note that {each}" for each in stderr.warnings)]))

    async def _find_data(self, volume: str) -> VolumeState:
        try:
            found = await self._provider.existing(volume)
        except EngineError as error:
            raise DumpFailed(f"the container engine has failed: {error}") from error
        if found is None:
            raise VolumeNotHere(f"volume {volume!r} has no data on node {self._provider.node_id}")
        return found

    async def _make_undo_copy(self, request: RestoreDumpRequest) -> tuple[str, str]:
        """Make an undo copy of the volume if possible. Return its ID (or ""), and a message for the user."""
        if lack := await self._data.explain_no_undo_copy(request.volume):
            if request.require_undo:
                raise VolumeStorageFull(f"nothing was changed, because the current data cannot be kept: {lack}")
            return "", f"The previous data was not kept: {lack}"
        undo_id, state = await self._data.keep(request.volume, f"the restore of {request.backup}"), self._fsm.state
        return undo_id, f"The previous data is kept {describe_retention(state, state.volumes[request.volume])}"

    def _require_load_end_recorded(self, volume: str, engine_name: str) -> None:
        copy = find_live_copy(self._fsm.state, volume, self._provider.node_id)
        if copy is None or copy.engine_name != engine_name or copy.load is not None:
            raise DumpFailed("the cluster has not recorded the end of the restore")

    async def _recover_from_failed_load(self, volume: str, engine_name: str, load: DumpLoad) -> bool:
        """Make the database consistent after a failed load. Return False if this must be retried."""
        if load.preset and (load.is_atomic or not load.undo_id):
            stderr = StderrTail()
            try:
                with trio.fail_after(_REPAIR_S):
                    task = await self._commands.find_replica(volume, load.app)
                    await self._commands.run_preset_function(load.preset, "repair", task, stderr)
            except (DumpFailed, trio.TooSlowError) as error:
                log.warning(
                    "database_not_repaired", volume=volume, reason=stderr.append_to_error(str(error) or "no answer")
                )
                # Give up if the app is gone: no repair is possible without it, and the record would keep the volume
                # from moving.
                if load.is_atomic and list_replicas_mounting_volume(self._fsm.state, volume, load.app):
                    return False
        with trio.move_on_after(_REPORT_S):
            await self._record_dump_load_end(volume, engine_name, is_whole=load.is_atomic)
            return True
        return False

    async def _record_dump_load_end(
        self, volume: str, engine_name: str, *, is_whole: bool, migrations: MigrationRecords | None = None
    ) -> None:
        if self._fsm.state.feature_level < MIGRATION_RECORDS:
            migrations = None
        if supports_undo(self._fsm.state):
            await retry_until_committed(
                self._proposer, EndDumpLoad(volume, self._provider.node_id, engine_name, is_whole, migrations)
            )

    def _describe_data_after_failure(self, volume: str, progress: _DumpLoadProgress) -> str:
        """Describe the state in which a failed load has left the data."""
        assert progress.load is not None
        copy = find_live_copy(self._fsm.state, volume, self._provider.node_id)
        if progress.load.is_atomic:
            return "The database has all of its old data, or all of the dump if the failure came at the very end"
        if not progress.load.undo_id:
            return "The volume may have only part of the dump, and the previous data was not kept"
        if copy is not None and copy_id(copy.engine_name) == progress.load.undo_id:
            return "The volume was rolled back to its previous data, and its apps restart with it"
        return f"The volume may have only part of the dump: the previous data is in kept copy {progress.load.undo_id}"


def inspect_dump(dump: Dump | None, read: IO[bytes]) -> tuple[int, dict[str, str]]:
    """Verify a stored dump. Return its uncompressed size, and the variables for its preset's `prepare` step."""
    if dump is not None and dump.preset == "mysql":
        return inspect_mysql_dump(unpack_dump(read))
    return verify_dump_and_get_size(read), {}
