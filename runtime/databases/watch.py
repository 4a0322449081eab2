"""The work for one running server: the report of its data, its confirmation with its alert, and its archivers."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.commands import ForgetDatabase, ReportDatabase
from consensus.model.alert import AlertKind, Severity
from consensus.model.app_spec import AppSpec
from consensus.model.database import DataFacts, WalStream
from consensus.model.namespace import short
from consensus.model.task import Task
from consensus.queries.alerts import Problem, match_alert
from consensus.queries.copy_records import find_live_copy
from consensus.queries.databases import find_confirmer
from consensus.queries.volume_groups import count_copies
from consensus.replica.attempts import try_command
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.backoff import Backoff
from runtime.databases.archiving import Archiving
from runtime.databases.confirmation import Confirmation, ConfirmationDeps, RoundLink
from runtime.databases.server import Facts, Server, explain_unsupported, read_facts
from runtime.databases.services import RECEIVE, TRIM, ReceiveRequest, ServerStatus, TrimRequest
from runtime.databases.session import QueryFailed, SessionLost, describe_first, open_session
from runtime.databases.versions import locate_in_volume
from runtime.engine.base import Engine
from runtime.peers.nodes import Nodes
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

UNCONFIRMED_S = 15.0
"""How long commits may be unconfirmed before the alert. A move or a restart takes less."""
LATE_S = 120.0
"""How long the node may have no session with the server before the alert."""


class WatchDeps(Struct, frozen=True, kw_only=True):
    """What the watches of all servers on a node share. See `ConfirmationDeps`."""

    fsm: StateMachine
    proposer: Proposer
    nodes: Nodes
    engine: Engine
    backups: VolumeBackups
    find_link: Callable[[str, int, str], RoundLink | None]
    is_unfenced: Callable[[], bool]


class _Unfit(Exception):
    """The server cannot be protected as it is; the text says why."""


class ServerWatch:
    """Lasts as long as one run of the container `engine_id`."""

    def __init__(self, task: Task, spec: AppSpec, engine_id: str, deps: WatchDeps) -> None:
        self.task_id = task.id
        self._task = task
        self._app = task.app
        self._spec = spec
        self._engine_id = engine_id
        self._deps = deps
        self._confirmation: Confirmation | None = None
        self._problem = "the server is starting"
        self._confirmed_s = trio.current_time()
        self.archiving = Archiving(
            task.app,
            spec,
            node_id=deps.nodes.node_id,
            fsm=deps.fsm,
            proposer=deps.proposer,
            backups=deps.backups,
            get_problem=lambda: self._problem,
        )

    @property
    def status(self) -> ServerStatus:
        own = ServerStatus(problem=self._problem) if self._confirmation is None else self._confirmation.status
        return replace(own, archives=self.archiving.status)

    async def run(self) -> None:
        """Run until cancelled, or until an app that is no longer a database has been released."""
        async with trio.open_nursery() as nursery:
            if self._spec.database is not None:
                nursery.start_soon(self._keep_alerts)
                nursery.start_soon(self.archiving.keep_alerts)
            pauses = Backoff(first_s=0.25, last_s=15.0)
            while True:
                began_s = trio.current_time()
                try:
                    await self._attend()
                except* (SessionLost, QueryFailed, _Unfit) as errors:
                    self._note_problem(describe_first(errors))
                else:
                    if self._spec.database is None:
                        return
                finally:
                    self._confirmation = None
                if trio.current_time() - began_s > 15.0:
                    pauses.reset()
                await trio.sleep(pauses.next_s())

    def _note_problem(self, problem: str) -> None:
        if problem != self._problem:
            log.info("database_not_attended", app=self._app, reason=problem)
        self._problem = problem

    async def _attend(self) -> None:
        """Return when the facts about the data have changed, or the server is released."""
        connect = partial(open_session, self._deps.engine, self._engine_id)
        async with connect() as session:
            facts = await read_facts(session)
            server = Server(session, facts, connect)
            if self._spec.database is None:
                await self._release(server)
                return
            data = await self._report(facts)
            if unsupported := explain_unsupported(facts):
                raise _Unfit(unsupported)
            await server.prepare()
            self._problem, self._confirmation = "", Confirmation(self._app, server, self._make_deps(facts))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._confirmation.run)
                await self.archiving.keep_archivers(server, data, partial(self._describe_data, facts))
                nursery.cancel_scope.cancel()

    async def _release(self, server: Server) -> None:
        fsm = self._deps.fsm
        # Until the deployment is through, it may return to a spec with `database`.
        await fsm.watch.wait_until(lambda: (app := fsm.state.apps.get(self._app)) is None or not app.spec.database)
        await server.release()
        attempt = await try_command(self._deps.proposer, ForgetDatabase(self._app))
        if not attempt.is_accepted:
            raise _Unfit(attempt.problem)

    def _describe_data(self, facts: Facts) -> DataFacts:
        state = self._deps.fsm.state
        spec = state.resolve_spec(self._task) if self._task.id in state.tasks else self._spec
        name, directory = locate_in_volume(spec, facts.data_directory) or ("", "")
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

    async def _report(self, facts: Facts) -> DataFacts:
        data, known = self._describe_data(facts), self._deps.fsm.state.databases.get(self._app)
        if known is None or known.data != data:
            attempt = await try_command(self._deps.proposer, ReportDatabase(self._app, self._deps.nodes.node_id, data))
            if not attempt.is_accepted:
                raise _Unfit(f"its data cannot be recorded: {attempt.problem}")
        return data

    def _make_deps(self, facts: Facts) -> ConfirmationDeps:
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

        return ConfirmationDeps(
            node_id=deps.nodes.node_id,
            get_state=lambda: deps.fsm.state,
            proposer=deps.proposer,
            find_link=deps.find_link,
            receive=receive,
            trim=lambda stream, position: deps.nodes.call(stream.node_id, TRIM, TrimRequest(stream.id, position)),
            is_unfenced=deps.is_unfenced,
        )

    # -- alerts

    async def _keep_alerts(self) -> None:
        while True:
            await trio.sleep(2.0)
            state, status, now_s = self._deps.fsm.state, self.status, trio.current_time()
            database = state.databases.get(self._app)
            if database is None:
                continue
            has_copies = database.data is None or count_copies(state, database.data.volume) > 1
            if not has_copies or (status.commits == "confirmed" and find_confirmer(state, database)):
                self._confirmed_s = now_s
                await self._match_alert(AlertKind.COMMITS_UNCONFIRMED, Severity.WARNING, "")
            elif now_s - self._confirmed_s > (LATE_S if status.commits == "unknown" else UNCONFIRMED_S):
                await self._raise_unconfirmed(status)

    async def _raise_unconfirmed(self, status: ServerStatus) -> None:
        is_waiting = status.commits == "waiting"
        effect = "They wait until one does" if is_waiting else "If its node is lost, no copy takes over by itself"
        message = (
            f"no copy confirms the commits of database {short(self._app)}:"
            f" {status.problem or 'its copy is not complete yet'}. {effect} (`hivemind help postgres`)"
        )
        severity = Severity.CRITICAL if is_waiting else Severity.WARNING
        await self._match_alert(AlertKind.COMMITS_UNCONFIRMED, severity, message)

    async def _match_alert(self, kind: AlertKind, severity: Severity, message: str) -> None:
        """Raise the database's alert of a kind, or resolve it if `message` is empty."""
        problem = Problem(severity, f"app/{self._app}", message) if message else None
        for command in list(match_alert(self._deps.fsm.state, kind, self._app, problem, clock.now_s())):
            await try_command(self._deps.proposer, command)
