"""The archivers of one running server: which schedules get its WAL, their base backups, and their alerts."""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable
from functools import partial

import trio

from consensus import clock
from consensus.commands import RenewCopy, TriggerBackup
from consensus.model.alert import AlertKind, Severity
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSchedule
from consensus.model.database import DataFacts
from consensus.model.namespace import in_command, short
from consensus.queries.alerts import Problem, match_alert
from consensus.queries.copy_records import find_live_copy
from consensus.queries.databases import list_archiving_schedules
from consensus.queries.owners import explain_stop
from consensus.queries.volume_groups import is_in_pool
from consensus.replica.attempts import try_command
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.databases import archiver
from runtime.databases.archive import WalArchive
from runtime.databases.archiver import Archiver, ArchiverDeps
from runtime.databases.catalog import BaseFacts
from runtime.databases.server import Facts, Server
from runtime.databases.services import ArchiveStatus
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import VolumeBusy

LATE_S = 120.0
"""How long a target may fail before the alert."""
_AGAIN_S = 300.0
_NO_POOL = "base backups need snapshots, and its volume is not in the storage pool"


class Archiving:
    """Lasts as long as one run of the server's container. `get_problem` returns why the node has no session with it.

    Attributes:
        archivers: by the key of their schedule.
    """

    def __init__(
        self,
        app: str,
        spec: AppSpec,
        *,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        backups: VolumeBackups,
        get_problem: Callable[[], str],
    ) -> None:
        self.archivers: dict[str, Archiver] = {}
        self._app = app
        self._spec = spec
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._backups = backups
        self._get_problem = get_problem
        self._failing_s: dict[str, float] = {}
        self._ordered_s: dict[str, float] = {}
        self._purposes: dict[str, Hashable] = {}
        """By schedule: when a base backup was ordered, and for which target and data."""

    @property
    def status(self) -> dict[str, ArchiveStatus]:
        return {name: self._describe_archive(name) for name in self._map_schedules()}

    def _map_schedules(self) -> dict[str, BackupSchedule]:
        state = self._fsm.state
        data = state.databases[self._app].data if self._app in state.databases else None
        return {} if data is None else {each.name: each for each in list_archiving_schedules(state, data)}

    def _explain_idle(self, schedule: BackupSchedule) -> str:
        """Return why no WAL goes to the target of a schedule; "" if it does."""
        state = self._fsm.state
        if schedule.spec.suspended:
            return "the schedule is suspended"
        stop = explain_stop(state, "backup-schedule", schedule.name, clock.now_s())
        return stop or ("" if is_in_pool(state, schedule.spec.volume) else _NO_POOL)

    def _describe_archive(self, name: str) -> ArchiveStatus:
        if name in self.archivers:
            return self.archivers[name].status
        return ArchiveStatus(problem=self._explain_idle(self._map_schedules()[name]) or self._get_problem())

    def _select_archived(self) -> dict[str, Hashable]:
        """Return the schedules that get the WAL, each with the settings that its archiver depends on."""
        schedules = (each for each in self._map_schedules().values() if not self._explain_idle(each))
        return {each.name: (each.created_at_s, each.spec.target, each.spec.passphrase_sealed) for each in schedules}

    async def keep_archivers(self, server: Server, data: DataFacts, describe_data: Callable[[], DataFacts]) -> None:
        """Run the archivers, and return when other ones are needed. They share the session, so they end with it."""
        wanted, schedules = self._select_archived(), self._map_schedules()
        await server.drop_slots(archiver.SLOTS, kept=[archiver.name_slot(name) for name in wanted])
        try:
            async with trio.open_nursery() as nursery:
                for name in wanted.keys() & schedules.keys():
                    if self._purposes.get(name) != (wanted[name], data.line):
                        self._purposes[name] = wanted[name], data.line
                        self._ordered_s.pop(name, None)
                    deps = self._make_archiver_deps(schedules[name], server.facts, data)
                    self.archivers[name] = Archiver(name, server, deps)
                    nursery.start_soon(self.archivers[name].run)
                while wanted == self._select_archived() and data == describe_data():  # noqa: ASYNC110
                    await trio.sleep(1.0)
                nursery.cancel_scope.cancel()
        finally:
            self.archivers = {}

    def _make_archiver_deps(self, schedule: BackupSchedule, facts: Facts, data: DataFacts) -> ArchiverDeps:
        size_bytes = self._fsm.state.volumes[data.volume].size_bytes
        return ArchiverDeps(
            line=data.line,
            base_facts=BaseFacts(
                major=data.major,
                image=self._spec.image,
                directory=data.directory,
                preloaded=data.preloaded,
                segment_bytes=facts.segment_bytes,
            ),
            open_archive=partial(WalArchive, self._backups, schedule),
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
        if is_due and (await try_command(self._proposer, TriggerBackup(name))).is_accepted:
            self._ordered_s[name] = now_s

    async def _renew_line(self, volume: str) -> None:
        copy = find_live_copy(self._fsm.state, volume, self._node_id)
        attempt = await try_command(self._proposer, RenewCopy(volume, self._node_id, copy.engine_name if copy else ""))
        if not attempt.is_accepted:
            raise VolumeBusy(attempt.problem)

    async def _report_gap(self, schedule: str, gap: str) -> None:
        self._ordered_s.pop(schedule, None)
        message = (
            f"the WAL archive of database {short(self._app)} by schedule {short(schedule)} has a gap: {gap}."
            f" `hivemind database info {in_command(self._app, self._spec.namespace)}` shows what can be restored, and"
            f" `hivemind alert ack {AlertKind.ARCHIVE_GAP.id_of(self._app)}` ends this alert"
        )
        await self._match_alert(AlertKind.ARCHIVE_GAP, Severity.WARNING, message)

    async def keep_alerts(self) -> None:
        """Run until cancelled, with or without a session."""
        while True:
            await trio.sleep(2.0)
            if self._app in self._fsm.state.databases:
                await self._match_late_archives(trio.current_time())

    async def _match_late_archives(self, now_s: float) -> None:
        problems = {}
        for name, schedule in self._map_schedules().items():
            archive = self._describe_archive(name)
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
        for command in list(match_alert(self._fsm.state, kind, self._app, problem, clock.now_s())):
            await try_command(self._proposer, command)
