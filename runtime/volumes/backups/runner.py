"""Runs the backups and verifications that the cluster has assigned to this node, and reports their results.

The cluster's state says which backups are running. After a restart, the daemon starts them again from the beginning. If
the cluster gives up a backup, the daemon cancels it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Iterable
from functools import partial

import structlog
import trio

from consensus.commands import EndBackup, EndVerification
from consensus.model.backup import BackupRun, BackupSchedule
from consensus.replica.attempts import insist
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.supervision.containment import contain
from runtime.supervision.workers import Work, Workers
from runtime.volumes.backups.dumps import StderrTail
from runtime.volumes.backups.store import StoreError
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import VolumeError

log = structlog.get_logger()


class BackupRunner:
    """`caught_up` returns once the replica has caught up with a leader."""

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        backups: VolumeBackups,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._backups = backups
        self._caught_up = caught_up

    async def run(self) -> None:
        await self._caught_up()
        async with trio.open_nursery() as nursery:
            workers = Workers(nursery)
            while True:
                schedules = self._fsm.state.backup_schedules
                workers.update(self._plan(schedules.values()))
                await self._fsm.wait_for_change(backup_schedules=schedules)

    def _plan(self, schedules: Iterable[BackupSchedule]) -> dict[Hashable, tuple[str, Work]]:
        wanted: dict[Hashable, tuple[str, Work]] = {}
        for schedule in schedules:
            for run, work in ((schedule.running, self._back_up), (schedule.verifying, self._verify)):
                if run is not None and run.node_id == self._node_id:
                    key = schedule.name, run.number, work.__name__
                    wanted[key] = f"backup schedule {schedule.name}", partial(work, schedule, run)
        return wanted

    async def _verify(self, schedule: BackupSchedule, run: BackupRun) -> None:
        name, spec = schedule.name, schedule.spec
        end = EndVerification(name, run.number, f"not finished within {spec.timeout}")
        with trio.move_on_after(spec.timeout_s):
            try:
                backup = await self._backups.verify(name)
                end = EndVerification(name, run.number, stored=backup.name, size_bytes=backup.size_bytes)
            except (StoreError, VolumeError) as failure:
                end = EndVerification(name, run.number, str(failure))
            except Exception as failure:
                contain(f"backup schedule {name}", failure)
                end = EndVerification(name, run.number, f"unexpected error: {failure!r}")
        log.info("backup_verified", schedule=name, stored=end.stored, problem=end.error)
        await insist(self._proposer, end)

    async def _back_up(self, schedule: BackupSchedule, run: BackupRun) -> None:
        # The cluster refuses the result only if the backup has been ended already.
        await insist(self._proposer, await self._make(schedule, run))

    async def _make(self, schedule: BackupSchedule, run: BackupRun) -> EndBackup:
        name, spec = schedule.name, schedule.spec
        log.info("backup_begins", schedule=name, volume=spec.volume, number=run.number)
        error, stderr = f"not finished within {spec.timeout}", StderrTail()
        with trio.move_on_after(spec.timeout_s):
            try:
                backup = await self._backups.make(schedule, run, stderr)
            except (StoreError, VolumeError) as failure:
                error = str(failure)
            except Exception as failure:
                contain(f"backup schedule {name}", failure)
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
        error = stderr.explain(error)
        log.warning("backup_failed", schedule=name, volume=spec.volume, number=run.number, reason=error)
        return EndBackup(name=name, number=run.number, error=error)
