"""Manages the WAL archivers of one running PostgreSQL server, one for each backup schedule.

This module selects the schedules that receive the WAL, requests their base backups, and raises alerts when an archive
is late or has a gap.
"""

import math
from collections.abc import Callable, Hashable
from functools import partial

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.commands import RenewCopy, ReportArchives, RequestStackBackups, TriggerBackup
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import RECOVERY_ADVICE
from consensus.model.alert import AlertKind, Severity
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSchedule
from consensus.model.backup_policy import POLICY_ARCHIVE
from consensus.model.database import DataFacts
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.backups.stack_backups import archives_wal, get_stack_backup_state
from consensus.queries.backups.wal_archives import list_base_backup_schedules
from consensus.queries.security.owner_authorization import explain_stopped_delegate
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import is_in_pool
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.databases import wal_archiver
from runtime.databases.peer_calls import ArchiveStatus
from runtime.databases.server import Server, ServerFacts
from runtime.databases.wal_archive import OpenArchive
from runtime.databases.wal_archiver import ArchiverDeps, WalArchiver
from runtime.databases.wal_catalog import BaseFacts
from runtime.volumes.results import VolumeBusy

MAX_ARCHIVE_LAG_S = 120.0
"""The maximum age of the oldest unarchived commit before an alert is raised."""
_BASE_RETRY_S = 300.0
_NO_POOL = "base backups need snapshots, and its volume is not in the storage pool"


class _ArchivingProgress(Struct):
    """The archiving progress of one schedule. It outlives the archivers, which end when a session is lost.

    Attributes:
        since_s: the time on trio's clock since which commits have been waiting to be archived.
        until_s: the Unix time up to which all commits are archived; None until an archiver has determined it.
    """

    since_s: float
    until_s: float | None = None


class _ArchiveDestination(Struct, frozen=True, kw_only=True):
    """A destination for the WAL: a backup schedule, or the cluster's backup policy.

    Attributes:
        settings: the settings that the archiver depends on. It is restarted when they change.
        idle: the reason why no WAL is sent to this destination; "" if WAL is sent.
        is_running, failures: whether a backup is in progress, and the number of failed backups. `order` is the cluster
            command that starts a backup, and `command` is the equivalent CLI command line.
    """

    settings: Hashable
    idle: str = ""
    is_running: bool
    failures: int = 0
    order: TriggerBackup | RequestStackBackups
    command: str


class ArchiverManager:
    """Runs the WAL archivers of one server and reports their status, for one run of its container.

    `get_problem` returns the reason why the node has no session with the server, or why the server's base backups are
    incomplete.

    Attributes:
        archivers: the running archivers, by schedule key.
    """

    def __init__(
        self,
        app: str,
        spec: AppSpec,
        *,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        open_archive: OpenArchive,
        get_problem: Callable[[], str],
    ) -> None:
        self.archivers: dict[str, WalArchiver] = {}
        self._app = app
        self._spec = spec
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._open_archive = open_archive
        self._get_problem = get_problem
        self._progress: dict[str, _ArchivingProgress] = {}
        self._ordered_s: dict[str, float] = {}
        self._purposes: dict[str, Hashable] = {}
        """For each schedule, the target settings and data lineage for which a base backup was last requested.

        `_ordered_s` holds the time of that request.
        """

    @property
    def status(self) -> dict[str, ArchiveStatus]:
        return {name: self._compute_archive_status(name) for name in self._collect_destinations()}

    def _collect_destinations(self) -> dict[str, _ArchiveDestination]:
        state = self._fsm.state
        data = state.databases[self._app].data if self._app in state.databases else None
        if data is None:
            return {}
        stack, policy = self._spec.namespace, state.backup_policy
        targets = {
            each.name: _ArchiveDestination(
                settings=(each.created_at_s, each.spec.target, each.spec.passphrase_sealed),
                idle=self._explain_why_not_archiving(each),
                is_running=each.running is not None,
                failures=each.failures,
                order=TriggerBackup(each.name),
                command=f"hivemind volume backup-schedule run {format_for_command(each.name, stack)}",
            )
            for each in list_base_backup_schedules(state, data)
        }
        if policy is not None and archives_wal(state, data.volume):
            row = get_stack_backup_state(state, stack)
            # `failures` stays 0, because the leader already retries the policy's failed backups.
            targets[POLICY_ARCHIVE] = _ArchiveDestination(
                settings=(policy.created_at_s, policy.access),
                is_running=row.is_requested or row.running is not None,
                order=RequestStackBackups((stack,)),
                command=f"hivemind backup run {stack}",
            )
        return targets

    def _explain_why_not_archiving(self, schedule: BackupSchedule) -> str:
        """Return the reason why no WAL is sent to a schedule's target; "" if WAL is sent."""
        state = self._fsm.state
        if schedule.spec.suspended:
            return "the schedule is suspended"
        stop = explain_stopped_delegate(state, "backup-schedule", schedule.name, clock.now_s())
        return stop or ("" if is_in_pool(state, schedule.spec.volume) else _NO_POOL)

    def _compute_archive_status(self, name: str) -> ArchiveStatus:
        schedule, now_s = self._collect_destinations()[name], trio.current_time()
        progress, idle = self._progress.setdefault(name, _ArchivingProgress(now_s)), schedule.idle
        if (running := self.archivers.get(name)) is None:
            status = ArchiveStatus(problem=idle or self._get_problem())
        elif problem := self._get_problem():
            # The WAL is still being uploaded, but no restore can use it.
            status = replace(running.status, problem=problem)
        else:
            status, progress.since_s = running.status, max(progress.since_s, running.complete_s)
            progress.until_s = status.until_s or progress.until_s
        awaits_base = status.until_s is None and not status.problem and schedule.is_running
        if idle not in ("", _NO_POOL) or awaits_base:
            progress.since_s = now_s
            return status
        return replace(status, lag_s=now_s - progress.since_s)

    def _select_active_schedules(self) -> dict[str, Hashable]:
        """Return the schedules that receive the WAL, each with the settings that its archiver depends on."""
        return {name: each.settings for name, each in self._collect_destinations().items() if not each.idle}

    async def run_archivers(self, server: Server, data: DataFacts, describe_data: Callable[[], DataFacts]) -> None:
        """Run an archiver for each active schedule, and return when the schedules or the data change.

        The archivers share the session with the server, so they all stop if it is lost.
        """
        wanted = self._select_active_schedules()
        await server.drop_slots(
            wal_archiver.SLOT_PREFIX, kept=[wal_archiver.make_replication_slot_name(name) for name in wanted]
        )
        try:
            async with trio.open_nursery() as nursery:
                for name in wanted:
                    if self._purposes.get(name) != (wanted[name], data.line):
                        self._purposes[name] = wanted[name], data.line
                        self._ordered_s.pop(name, None)
                    deps = self._make_archiver_deps(name, server.facts, data)
                    self.archivers[name] = WalArchiver(name, server, deps)
                    nursery.start_soon(self.archivers[name].run)
                tested_s = self._find_restore_test_end_s()
                while wanted == self._select_active_schedules() and data == describe_data():
                    await trio.sleep(1.0)
                    if tested_s != (tested_s := self._find_restore_test_end_s()) and POLICY_ARCHIVE in wanted:
                        self.archivers[POLICY_ARCHIVE].request_review()
                nursery.cancel_scope.cancel()
        finally:
            self.archivers = {}

    def _find_restore_test_end_s(self) -> float | None:
        return get_stack_backup_state(self._fsm.state, self._spec.namespace).tests.ended_at_s

    def _make_archiver_deps(self, name: str, facts: ServerFacts, data: DataFacts) -> ArchiverDeps:
        size_bytes = self._fsm.state.volumes[data.volume].size_bytes
        return ArchiverDeps(
            line=data.line,
            base_facts=BaseFacts(
                major=data.major,
                image=self._spec.image,
                directory=data.directory,
                preloaded=data.preloaded,
                segment_bytes=facts.segment_bytes,
                cluster="" if self._fsm.state.cluster is None else self._fsm.state.cluster.id,
                node=self._node_id,
            ),
            open_archive=partial(self._open_archive, data.volume, name),
            order_base=partial(self._request_base_backup, name),
            report_gap=partial(self._raise_archive_gap_alert, name),
            renew_line=partial(self._renew_data_lineage, data.volume),
            most_pending_bytes=math.inf if size_bytes is None else size_bytes / 4,
        )

    async def _request_base_backup(self, name: str) -> None:
        schedules, now_s = self._collect_destinations(), trio.current_time()
        if name not in schedules or any(each.is_running for each in schedules.values()):
            return
        # Each new backup expires an older one, so request another only after a failure.
        is_due = name not in self._ordered_s or (
            schedules[name].failures and now_s - self._ordered_s[name] > _BASE_RETRY_S
        )
        if is_due and (await try_propose(self._proposer, schedules[name].order)).is_accepted:
            self._ordered_s[name] = now_s

    async def _renew_data_lineage(self, volume: str) -> None:
        copy = find_live_copy(self._fsm.state, volume, self._node_id)
        attempt = await try_propose(self._proposer, RenewCopy(volume, self._node_id, copy.engine_name if copy else ""))
        if not attempt.is_accepted:
            raise VolumeBusy(attempt.problem)

    async def _raise_archive_gap_alert(self, schedule: str, gap: str) -> None:
        self._ordered_s.pop(schedule, None)
        message = (
            f"the WAL archive of database {strip_namespace(self._app)} by schedule"
            f" {strip_namespace(schedule)} has a gap: {gap}. `hivemind"
            " database info"
            f" {format_for_command(self._app, self._spec.namespace)}` shows what can be restored, and `hivemind"
            f" alert ack {AlertKind.ARCHIVE_GAP.get_lifecycle_id(self._app)}` resolves this alert"
        )
        await self._reconcile_alert(AlertKind.ARCHIVE_GAP, Severity.WARNING, message)

    async def run_late_archive_alerts(self) -> None:
        """Update the late-archive alert and each late archive's progress in the cluster state, until cancelled.

        This also runs while there is no session with the server.
        """
        while True:
            await trio.sleep(2.0)
            if self._app in self._fsm.state.databases:
                status = self.status
                self._progress = {name: self._progress[name] for name in status}
                await self._reconcile_late_alert(status)
                await self._record_late_archives(status)

    async def _reconcile_late_alert(self, status: dict[str, ArchiveStatus]) -> None:
        schedules = self._collect_destinations()
        if late := sorted(name for name, archive in status.items() if _is_late(archive)):
            name, until_s = late[0], self._progress[late[0]].until_s
            commits = "the newer commits" if until_s is None else f"the commits since {format_utc(until_s)}"
            message = (
                f"the target of schedule {strip_namespace(name)} lacks {commits} of database"
                f" {strip_namespace(self._app)}:"
                f" {self._explain_lateness(name, status[name])} (`hivemind help postgres-recovery`)"
            )
            await self._reconcile_alert(AlertKind.ARCHIVE_LATE, Severity.WARNING, message)
        elif all(
            _is_archive_up_to_date(archive) or schedules[name].idle not in ("", _NO_POOL)
            for name, archive in status.items()
        ):
            await self._reconcile_alert(AlertKind.ARCHIVE_LATE, Severity.WARNING, "")

    def _explain_lateness(self, name: str, archive: ArchiveStatus) -> str:
        running = self.archivers.get(name)
        if archive.problem:
            return archive.problem
        if archive.until_s is None and running is not None and running.history_and_catalog is not None:
            command = self._collect_destinations()[name].command
            return f"it has no base backup for them; `{command}` creates one"
        return "it does not respond, or is too slow for the WAL"

    async def _record_late_archives(self, status: dict[str, ArchiveStatus]) -> None:
        """Record in the cluster state up to which time each late archive is complete.

        The cluster needs this to give recovery advice if this node is lost.
        """
        state = self._fsm.state
        if state.feature_level < RECOVERY_ADVICE or (database := state.databases.get(self._app)) is None:
            return
        known = database.late_archives
        late = {
            name: self._progress[name].until_s or known.get(name, 0.0)
            for name, archive in status.items()
            if _is_late(archive) or (name in known and not _is_archive_up_to_date(archive))
        }
        if late != known:
            await try_propose(self._proposer, ReportArchives(self._app, late))

    async def _reconcile_alert(self, kind: AlertKind, severity: Severity, message: str) -> None:
        """Raise the database's alert of the given kind, or resolve it if `message` is empty."""
        problem = ObservedProblem(severity, f"app/{self._app}", message) if message else None
        for command in list(reconcile_alert(self._fsm.state, kind, self._app, problem, clock.now_s())):
            await try_propose(self._proposer, command)


def _is_late(archive: ArchiveStatus) -> bool:
    return archive.lag_s is not None and archive.lag_s > MAX_ARCHIVE_LAG_S


def _is_archive_up_to_date(archive: ArchiveStatus) -> bool:
    return archive.until_s is not None and not archive.problem and not _is_late(archive)
