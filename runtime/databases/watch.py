"""The work for one running server: the report of its data, its confirmation, its archivers, and their alerts."""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable
from functools import partial

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.commands import ForgetDatabase, RenewCopy, ReportDatabase, TriggerBackup
from consensus.model.alert import AlertKind, Severity
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSchedule
from consensus.model.database import DataFacts, WalStream
from consensus.model.namespace import in_command, short
from consensus.model.task import Task
from consensus.queries.alerts import Problem, match_alert
from consensus.queries.copy_records import find_live_copy
from consensus.queries.databases import find_confirmer, list_archiving_schedules
from consensus.queries.owners import explain_stop
from consensus.queries.volume_groups import count_copies, is_in_pool
from consensus.replica.attempts import try_command
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.backoff import Backoff
from runtime.databases import archiver
from runtime.databases.archive import WalArchive
from runtime.databases.archiver import Archiver, ArchiverDeps
from runtime.databases.catalog import BaseFacts
from runtime.databases.confirmation import Confirmation, ConfirmationDeps, RoundLink
from runtime.databases.server import Facts, Server, explain_unsupported, read_facts
from runtime.databases.services import RECEIVE, TRIM, ArchiveStatus, ReceiveRequest, ServerStatus, TrimRequest
from runtime.databases.session import QueryFailed, SessionLost, describe_first, open_session
from runtime.databases.versions import locate_in_volume
from runtime.engine.base import Engine
from runtime.peers.nodes import Nodes
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import VolumeBusy, VolumeError

log = structlog.get_logger()

UNCONFIRMED_S = 15.0
"""How long commits may be unconfirmed before the alert. A move or a restart takes less."""
LATE_S = 120.0
"""How long a target may fail before the alert."""
_AGAIN_S = 300.0
_NO_POOL = "base backups need snapshots, and its volume is not in the storage pool"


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
    """Lasts as long as one run of the container `engine_id`.

    Attributes:
        archivers: by the key of their schedule.
    """

    def __init__(self, task: Task, spec: AppSpec, engine_id: str, deps: WatchDeps) -> None:
        self.archivers: dict[str, Archiver] = {}
        self.task_id = task.id
        self._task = task
        self._app = task.app
        self._spec = spec
        self._engine_id = engine_id
        self._deps = deps
        self._confirmation: Confirmation | None = None
        self._problem = "the server is starting"
        self._confirmed_s = trio.current_time()
        self._failing_s: dict[str, float] = {}
        self._ordered_s: dict[str, float] = {}
        self._purposes: dict[str, Hashable] = {}
        """By schedule: when a base backup was ordered, and for which target and data."""

    @property
    def status(self) -> ServerStatus:
        own = ServerStatus(problem=self._problem) if self._confirmation is None else self._confirmation.status
        return replace(own, archives={name: self._describe_archive(name) for name in self._map_schedules()})

    def _map_schedules(self) -> dict[str, BackupSchedule]:
        state = self._deps.fsm.state
        data = state.databases[self._app].data if self._app in state.databases else None
        return {} if data is None else {each.name: each for each in list_archiving_schedules(state, data)}

    def _explain_idle(self, schedule: BackupSchedule) -> str:
        """Return why no WAL goes to the target of a schedule; "" if it does."""
        state = self._deps.fsm.state
        if schedule.spec.suspended:
            return "the schedule is suspended"
        stop = explain_stop(state, "backup-schedule", schedule.name, clock.now_s())
        return stop or ("" if is_in_pool(state, schedule.spec.volume) else _NO_POOL)

    def _describe_archive(self, name: str) -> ArchiveStatus:
        if name in self.archivers:
            return self.archivers[name].status
        return ArchiveStatus(problem=self._explain_idle(self._map_schedules()[name]) or self._problem)

    async def run(self) -> None:
        """Run until cancelled, or until an app that is no longer a database has been released."""
        async with trio.open_nursery() as nursery:
            if self._spec.database is not None:
                nursery.start_soon(self._keep_alerts)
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
                    self._confirmation, self.archivers = None, {}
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
                await self._keep_archivers(server, data, nursery)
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

    # -- archives

    def _select_archived(self) -> dict[str, Hashable]:
        """Return the schedules that get the WAL, each with the settings that its archiver depends on."""
        schedules = (each for each in self._map_schedules().values() if not self._explain_idle(each))
        return {each.name: (each.created_at_s, each.spec.target, each.spec.passphrase_sealed) for each in schedules}

    async def _keep_archivers(self, server: Server, data: DataFacts, nursery: trio.Nursery) -> None:
        """Start the archivers, and return when other ones are needed. They share the session, so they end with it."""
        wanted, schedules = self._select_archived(), self._map_schedules()
        await server.drop_slots(archiver.SLOTS, kept=[archiver.name_slot(name) for name in wanted])
        for name in wanted.keys() & schedules.keys():
            if self._purposes.get(name) != (wanted[name], data.line):
                self._purposes[name] = wanted[name], data.line
                self._ordered_s.pop(name, None)
            self.archivers[name] = Archiver(name, server, self._make_archiver_deps(schedules[name], server.facts, data))
            nursery.start_soon(self.archivers[name].run)
        while wanted == self._select_archived() and data == self._describe_data(server.facts):  # noqa: ASYNC110
            await trio.sleep(1.0)

    def _make_archiver_deps(self, schedule: BackupSchedule, facts: Facts, data: DataFacts) -> ArchiverDeps:
        size_bytes = self._deps.fsm.state.volumes[data.volume].size_bytes
        return ArchiverDeps(
            line=data.line,
            base_facts=BaseFacts(
                major=data.major,
                image=self._spec.image,
                directory=data.directory,
                preloaded=data.preloaded,
                segment_bytes=facts.segment_bytes,
            ),
            open_archive=partial(WalArchive, self._deps.backups, schedule),
            order_base=partial(self._order_base, schedule.name),
            report_gap=partial(self._report_gap, schedule.name),
            renew_line=partial(self._renew_line, data.volume),
            most_pending_bytes=math.inf if size_bytes is None else size_bytes / 4,
        )

    async def _order_base(self, name: str) -> None:
        schedules, now_s = self._map_schedules(), trio.current_time()
        if name not in schedules or any(each.running is not None for each in schedules.values()):
            return
        # Each backup pushes an older one out, so only failures are repeated.
        is_due = name not in self._ordered_s or (schedules[name].failures and now_s - self._ordered_s[name] > _AGAIN_S)
        if is_due and (await try_command(self._deps.proposer, TriggerBackup(name))).is_accepted:
            self._ordered_s[name] = now_s

    async def _renew_line(self, volume: str) -> None:
        node_id = self._deps.nodes.node_id
        copy = find_live_copy(self._deps.fsm.state, volume, node_id)
        attempt = await try_command(self._deps.proposer, RenewCopy(volume, node_id, copy.engine_name if copy else ""))
        if not attempt.is_accepted:
            raise VolumeBusy(attempt.problem)

    # -- alerts

    async def _report_gap(self, schedule: str, gap: str) -> None:
        self._ordered_s.pop(schedule, None)
        message = (
            f"the WAL archive of database {short(self._app)} by schedule {short(schedule)} has a gap: {gap}."
            f" `hivemind database info {in_command(self._app, self._spec.namespace)}` shows what can be restored, and"
            f" `hivemind alert ack {AlertKind.ARCHIVE_GAP.id_of(self._app)}` ends this alert"
        )
        await self._match_alert(AlertKind.ARCHIVE_GAP, Severity.WARNING, message)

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
            await self._match_late_archives(status, now_s)

    async def _raise_unconfirmed(self, status: ServerStatus) -> None:
        is_waiting = status.commits == "waiting"
        effect = "They wait until one does" if is_waiting else "If its node is lost, no copy takes over by itself"
        message = (
            f"no copy confirms the commits of database {short(self._app)}:"
            f" {status.problem or 'its copy is not complete yet'}. {effect} (`hivemind help postgres`)"
        )
        severity = Severity.CRITICAL if is_waiting else Severity.WARNING
        await self._match_alert(AlertKind.COMMITS_UNCONFIRMED, severity, message)

    async def _match_late_archives(self, status: ServerStatus, now_s: float) -> None:
        problems = {}
        for name, schedule in self._map_schedules().items():
            archive = status.archives.get(name, ArchiveStatus())
            if self._explain_idle(schedule) in ("", _NO_POOL) and (archive.problem or archive.until_s is None):
                command = f"hivemind volume backup-schedule run {in_command(name, self._spec.namespace)}"
                lack = "" if schedule.running else f"it has no base backup yet, which `{command}` makes"
                problems[name] = archive.problem or lack
        self._failing_s = {name: self._failing_s.get(name, now_s) for name, problem in problems.items() if problem}
        if late := sorted(name for name, since_s in self._failing_s.items() if now_s - since_s > LATE_S):
            message = (
                f"the target of schedule {short(late[0])} lacks the newer commits of database {short(self._app)}:"
                f" {problems[late[0]]} (`hivemind help postgres`)"
            )
            await self._match_alert(AlertKind.ARCHIVE_LATE, Severity.WARNING, message)
        elif not problems:
            await self._match_alert(AlertKind.ARCHIVE_LATE, Severity.WARNING, "")

    async def _match_alert(self, kind: AlertKind, severity: Severity, message: str) -> None:
        """Raise the database's alert of a kind, or resolve it if `message` is empty."""
        problem = Problem(severity, f"app/{self._app}", message) if message else None
        for command in list(match_alert(self._deps.fsm.state, kind, self._app, problem, clock.now_s())):
            await try_command(self._deps.proposer, command)
