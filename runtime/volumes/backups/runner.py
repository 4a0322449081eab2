"""Runs the backups and verifications that the cluster has assigned to this node, and reports their results.

The cluster state records which backups are running. After a restart, the daemon reruns them from the beginning:
immediately, or after a delay if it crashed. If the cluster abandons a backup, the daemon cancels it.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Iterable
from contextlib import asynccontextmanager
from functools import partial

import structlog
import trio

from consensus.commands import EndBackup, EndVerification
from consensus.model.backup import BackupRun, BackupSchedule
from consensus.model.sizes_and_durations import Duration
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.stores.store import StoreError
from runtime.supervision.error_boundary import report_error
from runtime.supervision.workers import KeyedTaskSet, Work
from runtime.volumes.backups.concurrency_slots import BackupSlots
from runtime.volumes.backups.dump_execution import StderrTail
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

SLOT_WAIT_S = 300.0
"""How long a run waits for a regular slot before it may use a spare one. Capped at half of the run's timeout."""
_CRASH_BACKOFF_S = (0.0, 10.0, 60.0, 300.0, 1200.0, 3600.0)
"""Delay before rerunning interrupted backups, indexed by the number of recent daemon crashes. Those backups may have
caused the crashes.
"""


class _StartDelay:
    """Tracks why a run has not started yet, for the error message if it times out."""

    def __init__(self) -> None:
        self.delay = ""

    def describe_timeout(self, timeout: Duration) -> str:
        return f"not started within {timeout}: {self.delay}" if self.delay else f"not finished within {timeout}"


class BackupRunner:
    """Runs backups and verifications. Time spent waiting for a slot counts toward their timeouts.

    Args:
        caught_up: returns once the local cluster state has caught up with a leader.
        slots: how many runs execute concurrently; see `BackupSlots`.
        crashes: how many times this node's daemon has crashed recently; 0 if the last shutdown was clean.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        backups: VolumeBackups,
        caught_up: Callable[[], Awaitable[None]],
        *,
        slots: int = 1,
        crashes: int = 0,
    ) -> None:
        self.slots = BackupSlots(slots)
        self._pause_s = _CRASH_BACKOFF_S[min(crashes, len(_CRASH_BACKOFF_S) - 1)]
        self._interrupted: set[tuple[str, BackupRun]] | None = None
        self._resume_at_s = 0.0
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._backups = backups
        self._caught_up = caught_up

    async def run(self) -> None:
        await self._caught_up()
        if self._interrupted is None:
            known = self._fsm.state.backup_schedules.values()
            self._interrupted = {(each.name, run) for each in known for run in (each.running, each.verifying) if run}
            self._resume_at_s = trio.current_time() + self._pause_s
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                schedules = self._fsm.state.backup_schedules
                workers.update(self._list_assigned_runs(schedules.values()))
                await self._fsm.wait_for_change(backup_schedules=schedules)

    def _list_assigned_runs(self, schedules: Iterable[BackupSchedule]) -> dict[Hashable, tuple[str, Work]]:
        wanted: dict[Hashable, tuple[str, Work]] = {}
        for schedule in schedules:
            for run, work in ((schedule.running, self._back_up), (schedule.verifying, self._verify)):
                if run is not None and run.node_id == self._node_id:
                    key = schedule.name, run.number, work.__name__
                    wanted[key] = f"backup schedule {schedule.name}", partial(work, schedule, run)
        return wanted

    @asynccontextmanager
    async def _acquire_slot(self, schedule: BackupSchedule, run: BackupRun, turn: _StartDelay) -> AsyncIterator[None]:
        if (schedule.name, run) in (self._interrupted or ()) and trio.current_time() < self._resume_at_s:
            turn.delay = f"the daemon of node {self._node_id} crashed during the backup, so it was postponed"
            log.warning("backup_postponed", schedule=schedule.name, pause_s=self._pause_s, reason="the daemon crashed")
            await trio.sleep_until(self._resume_at_s)
        turn.delay = f"node {self._node_id} was busy with other backups; give the schedule another time or timeout"
        async with self.slots.hold_slot(min(SLOT_WAIT_S, schedule.spec.timeout_s / 2)):
            turn.delay = ""
            yield

    async def _verify(self, schedule: BackupSchedule, run: BackupRun) -> None:
        name, spec = schedule.name, schedule.spec
        end, turn = None, _StartDelay()
        with trio.move_on_after(spec.timeout_s):
            try:
                async with self._acquire_slot(schedule, run, turn):
                    backup = await self._backups.verify(name)
                end = EndVerification(name, run.number, stored=backup.name, size_bytes=backup.size_bytes)
            except (StoreError, VolumeError) as failure:
                end = EndVerification(name, run.number, str(failure))
            except Exception as failure:
                report_error(f"backup schedule {name}", failure)
                end = EndVerification(name, run.number, f"unexpected error: {failure!r}")
        end = end or EndVerification(name, run.number, turn.describe_timeout(spec.timeout))
        log.info("backup_verified", schedule=name, stored=end.stored, problem=end.error)
        await retry_until_committed(self._proposer, end)

    async def _back_up(self, schedule: BackupSchedule, run: BackupRun) -> None:
        # The cluster rejects the result only if the backup has already been ended.
        await retry_until_committed(self._proposer, await self._create_backup(schedule, run))

    async def _create_backup(self, schedule: BackupSchedule, run: BackupRun) -> EndBackup:
        name, spec = schedule.name, schedule.spec
        error, stderr, turn = "", StderrTail(), _StartDelay()
        with trio.move_on_after(spec.timeout_s):
            try:
                async with self._acquire_slot(schedule, run, turn):
                    log.info("backup_begins", schedule=name, volume=spec.volume, number=run.number)
                    backup = await self._backups.make(schedule, run, stderr)
            except (StoreError, VolumeError) as failure:
                error = str(failure)
            except Exception as failure:
                report_error(f"backup schedule {name}", failure)
                error = f"unexpected error: {failure!r}"
            else:
                log.info("backup_done", schedule=name, stored=backup.stored, size_bytes=backup.size_bytes)
                return EndBackup(
                    name=name,
                    number=run.number,
                    stored=backup.stored,
                    size_bytes=backup.size_bytes,
                    deleted=backup.deleted,
                    warning=backup.warning,
                    stored_number=backup.stored_number,
                )
        error = stderr.append_to_error(error or turn.describe_timeout(spec.timeout))
        log.warning("backup_failed", schedule=name, volume=spec.volume, number=run.number, reason=error)
        return EndBackup(name=name, number=run.number, error=error)
