"""Run the stages of a PostgreSQL major upgrade on the node that holds the database's volume.

The stages are the check, the conversion and the first start, and each result is recorded in the cluster state. The
check is a complete trial conversion of a snapshot, while the app keeps running.
"""

import math

import structlog
import trio

from consensus.commands import (
    AbortMajorUpgrade,
    AnyCommand,
    CompleteMajorUpgrade,
    FinishMajorUpgrade,
    PassUpgradeCheck,
)
from consensus.log.feature_levels import REHEARSED_UPGRADES
from consensus.model.database import DataFacts, MajorUpgrade, PostUpgradeStartInfo
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.sizes_and_durations import format_duration, format_size
from consensus.model.task import Task
from consensus.outcomes import Refusal
from consensus.queries.apps.dependencies import is_app_stopped
from consensus.queries.backups.undo_copies import get_undo_retention_s
from consensus.queries.volumes.copy_records import list_tasks_using_volume
from consensus.replica.background_proposals import RETRY_S, retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.databases import upgrade_first_start
from runtime.databases.major_version_conversion import ConversionRequest, MajorVersionConverter
from runtime.databases.workbench import append_container_log
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.volumes.data import VolumeData
from runtime.volumes.pool.pool import StoragePool
from runtime.volumes.results import DatabaseFailed, VolumeError

log = structlog.get_logger()

_POLL_S = 0.25
_SPARE_BYTES = 512 << 20
"""The extra free space that a trial conversion needs before it loads rows, on top of twice the data size. The margin is
for the live server, which shares the storage pool.
"""


class MajorVersionUpgrader:
    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        engine: Engine,
        data: VolumeData,
        pool: StoragePool,
        converter: MajorVersionConverter,
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._engine = engine
        self._data = data
        self._pool = pool
        self._converter = converter

    async def run(self, app: str, data: DataFacts, upgrade: MajorUpgrade) -> None:
        """Run the upgrade's current stage and record its result. After a daemon restart, the stage starts over."""
        log.info("database_upgrade_stage", app=app, stage=upgrade.stage, image=upgrade.to.image)
        if upgrade.start is not None:
            await self._watch_first_start(app, data, upgrade, upgrade.start)
            return
        try:
            await (self._run_trial_conversion if upgrade.stage == "checking" else self._convert)(app, data, upgrade)
        except VolumeError as error:
            log.warning("database_upgrade_failed", app=app, reason=str(error))
            await retry_until_committed(
                self._proposer, AbortMajorUpgrade(app, upgrade.id, f"{error}. The data is unchanged")
            )

    @property
    def _supports_rehearsed_upgrades(self) -> bool:
        return self._fsm.state.feature_level >= REHEARSED_UPGRADES

    async def _commit_or_fail(self, command: AnyCommand) -> None:
        if isinstance(outcome := await retry_until_committed(self._proposer, command), Refusal):
            raise DatabaseFailed(outcome.message)

    async def _run_trial_conversion(self, app: str, data: DataFacts, upgrade: MajorUpgrade) -> None:
        self._refuse_shared_volume(app, data)
        size_bytes = (await self._data.usage(data.volume)).size_bytes
        free_bytes = self._pool.measure().free
        room = f"the storage pool of node {self._node_id} has {format_size(free_bytes)} free"
        if free_bytes < size_bytes:
            raise DatabaseFailed(
                f"the new data needs about {format_size(size_bytes)} in addition to the old, and {room}"
            )
        has_room = free_bytes >= 2 * size_bytes + _SPARE_BYTES
        spec, has_rows = self._fsm.state.apps[app].spec, has_room and not upgrade.is_rehearsed
        began_s = trio.current_time()
        converted = await self._converter.convert(
            ConversionRequest(spec=spec, data=data, to=upgrade.to, is_trial=True, has_rows=has_rows)
        )
        self._refuse_shared_volume(app, data)
        warnings, moved = converted.warnings, converted.layout.mount_path
        if not has_room:
            warnings += (f"The check has loaded only the schemas, so a row may still fail the upgrade: {room}",)
        message = (
            f"PostgreSQL {converted.major} accepts the {'data' if has_rows else 'schemas'} of version {data.major}."
            f" The app is stopped while {format_size(size_bytes)} of data is converted"
        )
        if has_rows:
            message += f", which took {format_duration(math.ceil(trio.current_time() - began_s))} in this check"
        message += f". The volume is then mounted at {moved}" if moved else ""
        message += "" if get_undo_retention_s(self._fsm.state) else ". It cannot be undone, because volumes.undo_s is 0"
        if not self._supports_rehearsed_upgrades:
            message, warnings = ". ".join((message, *warnings)), ()
        await self._commit_or_fail(PassUpgradeCheck(app, upgrade.id, message, warnings))

    def _refuse_shared_volume(self, app: str, data: DataFacts) -> None:
        """Raise DatabaseFailed if other apps mount the volume.

        They would block the conversion after the database had already been stopped for it.
        """
        users = list_tasks_using_volume(self._fsm.state, data.volume)
        if others := sorted({strip_namespace(task.app) for task in users if task.app != app}):
            raise DatabaseFailed(
                f"volume {strip_namespace(data.volume)} is also mounted by {', '.join(others)}: stop that first"
            )

    async def _convert(self, app: str, data: DataFacts, upgrade: MajorUpgrade) -> None:
        def has_stopped() -> bool:
            # A replica stays desired until the leader stops it, which it does for an app with dependents.
            return all(task.app != app for task in list_tasks_using_volume(self._fsm.state, data.volume))

        await self._fsm.watch.wait_until(has_stopped)
        async with self._data.lock_unused_volume(data.volume) as source:
            job = ConversionRequest(spec=self._fsm.state.apps[app].spec, data=data, to=upgrade.to, is_trial=False)
            converted = await self._converter.convert(job)
            finish = FinishMajorUpgrade(
                app=app,
                upgrade=upgrade.id,
                node_id=self._node_id,
                source=source.name,
                engine_name=converted.engine_name,
                mount_path=converted.layout.mount_path,
                directory=converted.layout.directory,
                major=converted.major,
                control_digest=converted.control_digest if self._supports_rehearsed_upgrades else "",
                warnings=converted.warnings if self._supports_rehearsed_upgrades else (),
            )
            await self._commit_or_fail(finish)

    async def _watch_first_start(
        self, app: str, data: DataFacts, upgrade: MajorUpgrade, start: PostUpgradeStartInfo
    ) -> None:
        """Watch the first start of the new version until the upgrade is completed or rolled back."""
        began_s = trio.current_time()
        while app in self._fsm.state.apps:
            state, waited_s = self._fsm.state, trio.current_time() - began_s
            tasks = [task for task in state.list_app_tasks(app) if task.wanted and not task.run]
            verdict = upgrade_first_start.evaluate_first_start(
                tasks,
                is_stopped=is_app_stopped(state, state.apps[app]),
                has_opened=await self._has_server_opened_data(data, start),
                waited_s=waited_s,
            )
            if verdict == "wait":
                await trio.sleep(_POLL_S)
                continue
            command: AnyCommand = CompleteMajorUpgrade(app, upgrade.id)
            undo = f"`hivemind database undo {format_for_command(app, state.apps[app].spec.namespace)}`"
            if verdict == "failed":
                problem = await self._append_status_and_log(tasks, f"PostgreSQL {data.major} did not start")
                command = AbortMajorUpgrade(app, upgrade.id, problem)
            elif verdict == "unhealthy":
                problem = await self._append_status_and_log(tasks, f"PostgreSQL {data.major} is not healthy")
                warning = f"{problem}. Clients may have committed, so only {undo} rolls the upgrade back"
                command = CompleteMajorUpgrade(app, upgrade.id, warning)
            elif verdict == "stopped":
                warning = f"The app was stopped during its first start. If it does not start, {undo} rolls back"
                command = CompleteMajorUpgrade(app, upgrade.id, warning)
            # A rollback is refused while a job uses the volume.
            if not isinstance(await retry_until_committed(self._proposer, command), Refusal):
                return
            await trio.sleep(RETRY_S)

    async def _has_server_opened_data(self, data: DataFacts, start: PostUpgradeStartInfo) -> bool | None:
        try:
            return (
                await upgrade_first_start.hash_live_control_file(self._data, data.volume, data.directory)
                != start.control_digest
            )
        except VolumeError as error:
            log.debug("control_file_not_read", volume=data.volume, reason=str(error))
            return None

    async def _append_status_and_log(self, tasks: list[Task], problem: str) -> str:
        """Append the replica's status and the tail of its log to `problem`."""
        if not tasks:
            return problem
        status = tasks[0].status
        if reason := status.message or tasks[0].placement_message:
            problem += f" ({reason})"
        try:
            return await append_container_log(self._engine, status.engine_id, problem) if status.engine_id else problem
        except EngineError as error:
            return f"{problem}; its log cannot be read: {error}"
