"""Run this node's work for managed PostgreSQL databases.

The node supervises the servers that run on it, and receives WAL for the databases whose volumes it mirrors. If there
are no databases, this component stays idle.
"""

from collections.abc import Awaitable, Callable, Hashable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import structlog
import trio
from msgspec.structs import replace

from consensus.model.backup import BackupSchedule
from consensus.model.task import Task, TaskState
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.databases import find_wal_stream, list_volume_databases
from consensus.replica.state_machine import WrittenRows
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime.data_mounts.delivery import SecretAndConfigDelivery
from runtime.databases.archive_verification import CheckBackup, verify_archive
from runtime.databases.helper_containers import HelperContainers
from runtime.databases.major_upgrade import MajorVersionUpgrader
from runtime.databases.major_version_conversion import MajorVersionConverter
from runtime.databases.peer_calls import (
    RANGES,
    RECEIVE,
    RESTORE,
    STATUS,
    TRIM,
    WHOLE,
    Restored,
    RestoreRequest,
    ServerStatus,
)
from runtime.databases.psql_session import open_session
from runtime.databases.receivers import WalReceivers
from runtime.databases.restore import Restorer
from runtime.databases.restore_losses import list_losses
from runtime.databases.server import WalClockReading
from runtime.databases.startup_dry_run import StartupDryRuns
from runtime.databases.supervisor import ServerSupervisor, SupervisorDeps
from runtime.databases.wal_archiver import WalArchiver
from runtime.databases.workbench import Workbench
from runtime.supervision.workers import KeyedTaskSet, Work
from runtime.volumes.data import VolumeData
from runtime.volumes.mirrors.store import MirrorStore
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

_CLEANUP_RETRY_S = 5.0


class _BaseBackupObserver:
    """A `SnapshotObserver` that registers a volume backup as a base backup with a server's WAL archiver."""

    def __init__(self, archiver: WalArchiver, before: WalClockReading) -> None:
        self._archiver = archiver
        self._before = before
        self._after: WalClockReading | None = None
        self._size_bytes: int | None = None

    async def record_snapshot(self) -> None:
        self._after = await self._archiver.read_wal_clock()
        self._size_bytes = await self._archiver.measure_database_bytes()

    def on_stored(self, number: int) -> None:
        if self._after is not None:
            self._archiver.register_base_backup(self._before, self._after, number, self._size_bytes)


class NodeDatabases:
    """The node component that supervises, upgrades and restores databases, and receives their WAL.

    The constructor registers the handlers for the databases' peer calls. `caught_up` returns once the local Raft
    replica has caught up.
    """

    def __init__(
        self,
        deps: SupervisorDeps,
        helpers: HelperContainers,
        data: VolumeData,
        volumes: VolumeProvider,
        delivery: SecretAndConfigDelivery,
        store: MirrorStore,
        data_dir: Path,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._deps = deps
        self._fsm = fsm = deps.fsm
        self._node_id = node_id = deps.nodes.node_id
        self._caught_up = caught_up
        self._watches: dict[str, tuple[Hashable, ServerSupervisor]] = {}
        self.workbench = Workbench(helpers, data_dir.absolute() / "database-work")
        converter = MajorVersionConverter(
            data, self.workbench, StartupDryRuns(deps.engine, self.workbench, volumes, delivery)
        )
        self._upgrader = MajorVersionUpgrader(node_id, fsm, deps.proposer, deps.engine, data, store.pool, converter)
        self.receivers = WalReceivers(node_id, data_dir.absolute() / "wal", lambda: fsm.state, helpers, store)
        self.restorer = Restorer(lambda: fsm.state, deps.open_archive, data, self.workbench, self._find_archivers)
        deps.nodes.serve(STATUS, self._get_server_statuses)
        deps.nodes.serve(RANGES, self.restorer.list_ranges)
        deps.nodes.serve(RESTORE, self._restore)
        deps.nodes.serve(RECEIVE, self.receivers.receive)
        deps.nodes.serve(TRIM, self.receivers.trim_received_wal)
        deps.nodes.serve(WHOLE, self.receivers.list_gapless_databases)

    async def _get_server_statuses(self, apps: list[str]) -> dict[str, ServerStatus]:
        return {app: self._watches[app][1].status for app in apps if app in self._watches}

    async def _restore(self, request: RestoreRequest) -> Restored:
        engine_ids = (engine_id for task, engine_id in self._list_servers(self._fsm.state) if task.app == request.app)
        connect = next((partial(open_session, self._deps.engine, each) for each in engine_ids), None)
        losses = await list_losses(connect, replaces=request.replaces)
        restored = await self.restorer.restore(request)
        return replace(restored, warnings=[*restored.warnings, *losses])

    def _find_archivers(self, app: str) -> dict[str, WalArchiver]:
        return self._watches[app][1].archiving.archivers if app in self._watches else {}

    async def find_backup_observer(self, volume: str, schedule: str) -> _BaseBackupObserver | None:
        """Return a snapshot hook that registers the schedule's next backup as a PostgreSQL base backup.

        Returns None if no running server archives WAL to that schedule.
        """
        for database in list_volume_databases(self._fsm.state, volume):
            archiver = self._find_archivers(database.app).get(schedule)
            if archiver is not None and (before := await archiver.read_wal_clock()) is not None:
                return _BaseBackupObserver(archiver, before)
        return None

    async def verify_archive(self, schedule: BackupSchedule, check_backup: CheckBackup) -> None:
        """Verify the WAL archive of a schedule, if it has one. Raises VolumeError and StoreError."""
        state, volume = self._fsm.state, schedule.spec.volume
        for database in list_volume_databases(state, volume) if schedule.spec.dump is None else ():
            copy = find_live_copy(state, volume, self._node_id)
            await verify_archive(
                self._deps.open_archive(volume, schedule.name),
                line=None if copy is None else copy.line,
                check_backup=check_backup,
                archiver=self._find_archivers(database.app).get(schedule.name),
            )

    async def run(self) -> None:
        """Keep this node's database workers in line with the cluster state, until cancelled.

        Servers are supervised even without a Raft leader, because their WAL receivers may need to be reconnected.
        """
        changed = trio.Event()

        def note_entry(rows: WrittenRows | None) -> None:
            if rows is None or any(self._is_relevant_row(table, key) for table, key in rows):
                changed.set()

        self._fsm.add_write_listener(note_entry)
        try:
            async with trio.open_nursery() as nursery:
                workers = KeyedTaskSet(nursery)
                while True:
                    changed = trio.Event()
                    workers.update(self._plan_workers(self._fsm.state))
                    await changed.wait()
        finally:
            self._fsm.remove_write_listener(note_entry)
            self._watches = {}

    def _is_relevant_row(self, table: str, key: Any) -> bool:
        """Return whether a written row can change this node's work."""
        state = self._fsm.state
        if table != "tasks":
            return table == "databases" or (table in ("volume_groups", "live_copies") and bool(state.databases))
        if (task := state.tasks.get(key)) is None:
            return any(watch.task_id == key for _, watch in self._watches.values())
        return task.app in state.databases or state.specs[task.app, task.revision].database is not None

    def _plan_workers(self, state: State) -> dict[Hashable, tuple[str, Work]]:
        earlier, self._watches = self._watches, {}
        wanted: dict[Hashable, tuple[str, Work]] = {"left over": ("work of databases", self._clear_workbench)}
        for task, engine_id in self._list_servers(state):
            run, spec = (engine_id, task.status.restart_count), state.specs[task.app, task.revision]
            is_same = task.app in earlier and earlier[task.app][0] == run
            watch = earlier[task.app][1] if is_same else ServerSupervisor(task, spec, engine_id, self._deps)
            self._watches[task.app], wanted[watch] = (run, watch), (f"database {task.app}", watch.run)
        streams = []
        for database in state.databases.values():
            data, upgrade = database.data, database.upgrade
            copy = None if data is None else find_live_copy(state, data.volume, self._node_id)
            if (
                data is not None
                and copy is not None
                and upgrade is not None
                and upgrade.is_active
                and not upgrade.waits
            ):
                work = partial(self._run_when_caught_up, partial(self._upgrader.run, database.app, data, upgrade))
                wanted[upgrade.id, upgrade.stage, copy.engine_name] = f"upgrade of database {database.app}", work
            if (stream := find_wal_stream(state, database)) is not None and stream.node_id == self._node_id:
                streams.append(stream.id)
        wanted[frozenset(streams)] = "received WAL", partial(self._run_when_caught_up, self._clean_received_wal)
        return wanted

    def _list_servers(self, state: State) -> Iterator[tuple[Task, str]]:
        """Yield each running replica on this node of a current or former database, with its container id."""
        # An app gets a row in the `databases` table only when its first deployment as a database has finished.
        for name in sorted(
            {*state.databases, *(app for app, _ in state.find(secondary_indexes.DATABASE_SPECS, "postgres"))}
        ):
            for task in state.list_app_tasks(name):
                is_running = task.wanted and not task.run and task.status.state is TaskState.RUNNING
                is_server = name in state.databases or state.specs[name, task.revision].database is not None
                if task.node_id == self._node_id and is_running and is_server and task.status.engine_id is not None:
                    yield task, task.status.engine_id

    async def _run_when_caught_up(self, work: Work) -> None:
        await self._caught_up()
        await work()

    async def _clean_received_wal(self) -> None:
        await _retry_until_done(self.receivers.clean_ended_streams, "received_wal_not_cleaned")

    async def _clear_workbench(self) -> None:
        async def clear() -> bool:
            await self.workbench.clear()
            return True

        await _retry_until_done(clear, "database_work_not_cleared")


async def _retry_until_done(attempt: Callable[[], Awaitable[bool]], event: str) -> None:
    """Call `attempt` until it returns True."""
    while True:
        try:
            if await attempt():
                return
        except VolumeError as error:
            log.warning(event, reason=str(error))
        await trio.sleep(_CLEANUP_RETRY_S)
