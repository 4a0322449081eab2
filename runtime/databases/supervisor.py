"""Supervise one running PostgreSQL server from its node.

The supervisor records the server's version and data location in the cluster state, runs its WAL archivers, and
maintains its synchronous standby (`SyncReplication`). While the daemon has no usable SQL session,
`SyncReplicationFallback` runs instead, so that commits do not stay blocked.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import structlog
import trio
from msgspec import Struct
from msgspec.structs import asdict, replace

from consensus.commands import ForgetDatabase, ReportDatabase
from consensus.model.app_spec import AppSpec
from consensus.model.database import DataFacts, WalStream
from consensus.model.task import Task
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import is_in_pool
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.backoff import Backoff
from runtime.databases.archiving import ArchiverManager
from runtime.databases.commit_alerts import CommitAlerts
from runtime.databases.config_files import PREFIX
from runtime.databases.data_directory_check import explain_data_outside_volume
from runtime.databases.peer_calls import RECEIVE, TRIM, ReceiveRequest, ServerStatus, TrimRequest
from runtime.databases.postmaster import Postmaster
from runtime.databases.psql_session import QueryFailed, SessionLost, describe_first_error, open_session
from runtime.databases.required_settings import explain_incomplete_snapshot, explain_replication_slot_blocker
from runtime.databases.server import Server, ServerFacts, explain_unsupported_server, read_server_facts
from runtime.databases.sync_replication import (
    STALL_S,
    StreamRecordDeps,
    SyncReplication,
    SyncReplicationDeps,
    SyncRoundSender,
)
from runtime.databases.sync_replication_fallback import FallbackCause, SyncReplicationFallback
from runtime.databases.wal_archive import OpenArchive
from runtime.engine.base import Engine, VolumeState
from runtime.engine.errors import EngineError
from runtime.peers.rpc import NodeRpc
from runtime.tasks.major_version_check import map_container_path_to_volume
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

LOGIN_TEST_S = 30.0
"""How often a fresh login is tested. The open session would hide a password change until the next restart."""
_LOGIN_AGAIN_S = 5.0
_TICK_S = 1.0
_LOCK_FILE_S = 5.0
_STARTING = "the server is starting"
_NO_LOGIN = "Hivemind has not been able to log in yet"
_UNSEEN = "the daemon does not see the server's processes, so it could not release blocked commits"


class SupervisorDeps(Struct, frozen=True, kw_only=True):
    """The dependencies shared by all server supervisors on a node."""

    fsm: StateMachine
    proposer: Proposer
    nodes: NodeRpc
    engine: Engine
    open_archive: OpenArchive
    find_link: Callable[[str, int, str], SyncRoundSender | None]
    is_unfenced: Callable[[], bool]
    locate_volume: Callable[[str], Awaitable[VolumeState]]


class _Unfit(Exception):
    """The server, as configured, cannot be replicated or archived. The message gives the reason."""


class _Postponed(Exception):
    """A temporary failure, during which commits that require a standby keep waiting. The message gives the reason."""


class ServerSupervisor:
    """The supervisor of the server in the container `engine_id`.

    It is replaced when the task begins a new run. A restart of the engine continues the run with new processes, so the
    supervisor asks the engine for the container's process at every session.
    """

    def __init__(self, task: Task, spec: AppSpec, engine_id: str, deps: SupervisorDeps) -> None:
        self.task_id = task.id
        self._task = task
        self._app = task.app
        self._spec = spec
        self._engine_id = engine_id
        self._deps = deps
        self._record = StreamRecordDeps(
            node_id=deps.nodes.node_id,
            get_state=lambda: deps.fsm.state,
            proposer=deps.proposer,
            is_unfenced=deps.is_unfenced,
        )
        self._postmaster = Postmaster()
        self._fallback = self._make_fallback()
        self._confirmation: SyncReplication | None = None
        self._server: Server | None = None
        self._turn = trio.Lock()
        """Prevents `SyncReplication` from starting in the middle of a `SyncReplicationFallback` step."""
        self._attempt = trio.CancelScope()
        self._cause: FallbackCause = "connecting"
        self._problem = _STARTING
        self._login_problem = ""
        self.archiving = ArchiverManager(
            task.app,
            spec,
            node_id=deps.nodes.node_id,
            fsm=deps.fsm,
            proposer=deps.proposer,
            open_archive=deps.open_archive,
            get_problem=lambda: self._problem,
        )

    @property
    def status(self) -> ServerStatus:
        own = self._fallback.status if self._confirmation is None else self._confirmation.status
        return replace(own or ServerStatus(problem=self._problem), archives=self.archiving.status)

    async def run(self) -> None:
        """Supervise the server until cancelled.

        If the app is no longer a managed database, this returns once Hivemind's settings are removed from the server.
        """
        async with trio.open_nursery() as nursery:
            if self._spec.database is not None:
                nursery.start_soon(self._run_commit_alerts_loop)
                nursery.start_soon(self.archiving.run_late_archive_alerts)
            nursery.start_soon(self._run_fallback_loop)
            pauses = Backoff(first_s=0.25, last_s=15.0)
            while True:
                began_s = trio.current_time()
                if await self._try_to_supervise() and self._spec.database is None:
                    break
                if trio.current_time() - began_s > 15.0:
                    pauses.reset()
                await self._run_fallback_step()
                await trio.sleep(pauses.next_delay_s())
            nursery.cancel_scope.cancel()

    async def _try_to_supervise(self) -> bool:
        """Supervise the server through one SQL session, and return whether that ended without an error.

        Either way, `SyncReplicationFallback` then takes over.
        """
        has_returned = is_unfit = is_lost = False
        problem = "the server does not respond"
        try:
            with trio.CancelScope() as self._attempt:
                await self._supervise()
                has_returned, problem = True, _NO_LOGIN
        except* _Unfit as errors:
            is_unfit, problem = True, describe_first_error(errors)
        except* SessionLost as errors:
            is_lost, problem = True, f"Hivemind has no session with the server: {describe_first_error(errors)}"
        except* (QueryFailed, VolumeError, _Postponed) as errors:
            problem = describe_first_error(errors)
        finally:
            had_session, self._confirmation, self._server = self._confirmation is not None, None, None
        if problem != self._problem and not has_returned:
            log.info("database_not_attended", app=self._app, reason=problem)
        # A closed session is no reason to turn off replication if the next session follows immediately.
        has_failed = not (had_session and (has_returned or is_lost)) and bool(await self._postmaster.inspect())
        self._cause, self._problem = "unfit" if is_unfit else "failed" if has_failed else "connecting", problem
        return has_returned

    async def _supervise(self) -> None:
        """Open a SQL session and run replication and archiving through it.

        Returns when the data's location or lineage or the backup schedules change, or after removing Hivemind's
        settings from a server that is no longer managed.
        """
        connect = partial(open_session, self._deps.engine, self._engine_id, await self._find_data_directory())
        async with connect() as session:
            facts = await read_server_facts(session)
            # The container may have started while the session was being opened.
            await self._attach_postmaster()
            server = Server(session, facts, connect)
            if self._spec.database is None:
                await self._stop_managing_server(server)
                return
            data = await self._report_data_facts(facts)
            if unsupported := explain_unsupported_server(facts):
                raise _Postponed(unsupported)
            seen = await self._postmaster.find_data_directory()
            if seen is not None and (misplaced := await self._explain_data_outside_volume(seen, data)):
                await self._drop_slots_and_fail(server, misplaced)
            await server.prepare_session_and_settings()
            await self._check_configuration(server)
            async with self._turn:
                deps = self._make_replication_deps(facts, _UNSEEN if seen is None else "")
                self._confirmation, self._server = SyncReplication(self._app, server, deps), server
                self._fallback, self._login_problem = self._make_fallback(), ""
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._confirmation.run)
                nursery.start_soon(self._check_configuration_loop, server)
                nursery.start_soon(self._keep_testing_login, server)
                await self.archiving.run_archivers(server, data, partial(self._build_data_facts, facts))
                nursery.cancel_scope.cancel()

    # -- preconditions of both synchronous replication and archiving

    async def _find_data_directory(self) -> str:
        """Return the server's data directory in its container, or "" if unknown. It may differ from PGDATA."""
        await self._attach_postmaster()
        with trio.move_on_after(_LOCK_FILE_S):
            while self._postmaster.is_attached:
                if directory := await self._postmaster.read_container_data_path():
                    return directory
                await trio.sleep(0.2)
        return ""

    async def _attach_postmaster(self) -> None:
        try:
            self._postmaster.attach(await self._deps.engine.inspect(self._engine_id))
        except EngineError as error:
            raise SessionLost(str(error)) from error

    async def _explain_data_outside_volume(self, seen: Path, data: DataFacts) -> str:
        if not is_in_pool(self._deps.fsm.state, data.volume):
            return ""
        volume = await self._deps.locate_volume(data.volume)
        try:
            return await trio.to_thread.run_sync(explain_data_outside_volume, seen, Path(volume.path), data.directory)
        except OSError as error:
            raise VolumeError(f"its data directory cannot be examined: {error}") from error

    async def _check_configuration(self, server: Server) -> None:
        if problem := explain_replication_slot_blocker(server.configuration):
            await self._drop_slots_and_fail(server, problem)
        # Archivers continue with incomplete base backups, and report this problem.
        self._problem = explain_incomplete_snapshot(server.configuration)

    async def _check_configuration_loop(self, server: Server) -> None:
        while True:
            await trio.sleep(_TICK_S)
            await self._check_configuration(server)

    async def _drop_slots_and_fail(self, server: Server, problem: str) -> None:
        """Drop Hivemind's replication slots and raise `_Unfit`.

        Slots that nobody advances would fill the disk, or prevent the server from starting.
        """
        await server.drop_slots(PREFIX)
        raise _Unfit(problem)

    async def _keep_testing_login(self, server: Server) -> None:
        failure = ""
        while True:
            await trio.sleep(_LOGIN_AGAIN_S if failure and not self._login_problem else LOGIN_TEST_S)
            # A single failure may be due to a connection spike or a server shutdown.
            earlier, failure = failure, await server.explain_login_failure()
            self._login_problem = earlier and failure

    # -- while `SyncReplication` is not running

    def _make_fallback(self) -> SyncReplicationFallback:
        return SyncReplicationFallback(self._app, self._postmaster, self._record, self._is_engine_reachable)

    async def _is_engine_reachable(self) -> bool:
        with suppress(EngineError):
            await self._deps.engine.ping()
            return True
        return False

    async def _run_fallback_loop(self) -> None:
        while True:
            await trio.sleep(_TICK_S)
            if self._server is not None and self._server.busy_s > STALL_S:
                # The statement may wait for a lock that a blocked commit holds.
                seen = await self._postmaster.inspect()
                self._fallback.waiters.record_waiting(() if seen is None else seen.waiters)
                if self._fallback.waiters.longest_wait_s > STALL_S:
                    self._attempt.cancel()
            elif self._server is not None:
                self._fallback.waiters.record_waiting(())
            await self._run_fallback_step()

    async def _run_fallback_step(self) -> None:
        async with self._turn:
            if self._confirmation is None:
                await self._fallback.poll_and_unblock_commits(
                    self._cause, _NO_LOGIN if self._problem == _STARTING else self._problem
                )

    # -- the cluster's record of the data

    async def _stop_managing_server(self, server: Server) -> None:
        fsm = self._deps.fsm
        # Until the deployment finishes, it may roll back to a spec with `database`.
        await fsm.watch.wait_until(lambda: (app := fsm.state.apps.get(self._app)) is None or not app.spec.database)
        await server.release()
        attempt = await try_propose(self._deps.proposer, ForgetDatabase(self._app))
        if not attempt.is_accepted:
            raise _Postponed(attempt.problem)

    def _build_data_facts(self, facts: ServerFacts) -> DataFacts:
        state = self._deps.fsm.state
        spec = state.resolve_task_spec(self._task) if self._task.id in state.tasks else self._spec
        name, directory = map_container_path_to_volume(spec, facts.data_directory) or ("", "")
        if (copy := find_live_copy(state, name, self._deps.nodes.node_id)) is None:
            raise _Unfit(f"its data directory {facts.data_directory} is not in a local volume")
        return DataFacts(
            volume=name,
            directory=directory,
            major=facts.major,
            line=copy.line,
            superuser=facts.superuser,
            preloaded=facts.preloaded,
        )

    async def _report_data_facts(self, facts: ServerFacts) -> DataFacts:
        data, known = self._build_data_facts(facts), self._deps.fsm.state.databases.get(self._app)
        if known is None or known.data != data:
            attempt = await try_propose(self._deps.proposer, ReportDatabase(self._app, self._deps.nodes.node_id, data))
            if not attempt.is_accepted:
                raise _Postponed(f"its data cannot be recorded: {attempt.problem}")
        return data

    def _make_replication_deps(self, facts: ServerFacts, obstacle: str) -> SyncReplicationDeps:
        deps = self._deps

        async def receive(stream: WalStream, password: str, resumes: bool) -> None:
            task = deps.fsm.state.tasks.get(self._task.id)
            if task is None or (address := task.addresses[0]) is None:
                raise VolumeError("the server has no network")
            request = ReceiveRequest(
                app=self._app,
                stream=stream.id,
                task_id=task.id,
                address=address,
                port=facts.port,
                password=password,
                segment_bytes=facts.segment_bytes,
                resumes=resumes,
            )
            await deps.nodes.call(stream.node_id, RECEIVE, request)

        return SyncReplicationDeps(
            **asdict(self._record),
            find_link=deps.find_link,
            receive=receive,
            trim=lambda stream, position: deps.nodes.call(stream.node_id, TRIM, TrimRequest(stream.id, position)),
            obstacle=obstacle,
        )

    # -- alerts

    async def _run_commit_alerts_loop(self) -> None:
        alerts = CommitAlerts(self._app, self._record)
        while True:
            await trio.sleep(_TICK_S)
            confirmation, fallback = self._confirmation, self._fallback
            is_current = self._server is not None and self._server.busy_s <= STALL_S
            blocked_s = (confirmation.waiters if confirmation and is_current else fallback.waiters).longest_wait_s
            # On first boot, the image's temporary server accepts no login while it creates the first database.
            database = self._deps.fsm.state.databases.get(self._app)
            is_new = self._cause == "connecting" and (database is None or database.data is None)
            is_serving = confirmation is not None or (fallback.status is not None and not is_new)
            status = confirmation.status if confirmation else fallback.status or ServerStatus(problem=self._problem)
            await alerts.reconcile_commits_alert(status, is_serving=is_serving, blocked_s=blocked_s)
            if is_serving:
                await alerts.reconcile_risk_alert(
                    "" if confirmation is None else self._describe_login_failure() or confirmation.slow_commit_warning
                )

    def _describe_login_failure(self) -> str:
        return self._login_problem and (
            f"a new login fails: {self._login_problem}. Hivemind logs in with POSTGRES_USER and POSTGRES_PASSWORD."
            " Once its current session ends, for example at a restart, there is no automatic failover and no WAL is"
            " archived"
        )
