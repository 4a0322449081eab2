"""Alerts when another cluster writes to the target of one of this cluster's backup schedules.

This happens when a lost server comes back after its cluster was restored elsewhere. Both clusters then serve traffic.
The name of each backup object identifies the cluster that wrote it, so each cluster recognizes the other's objects, and
both raise the alert.
"""

import math
from collections.abc import Awaitable, Callable, Iterable

import structlog
import trio

from consensus import clock
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import ALERT_KINDS_SINCE
from consensus.model.alert import AlertKind, Severity
from consensus.model.backup import BackupSchedule
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.databases.wal_catalog import Chunk, parse_entry
from runtime.stores.store import StoreError
from runtime.supervision.error_boundary import catch_and_report
from runtime.volumes.backups.naming_and_retention import parse_backup_name
from runtime.volumes.backups.volume_backups import VolumeBackups

log = structlog.get_logger()

CHECK_INTERVAL_S = 1800.0
"""Interval between checks. It is long because listing two weeks of WAL takes about 40 requests."""
RECENT_S = 25 * 3600.0
"""How long a write by another cluster keeps the alert raised.

It is over a day, so that the alert stays raised as long as the other cluster makes nightly backups.
"""
_AHEAD_S = 3600.0
"""Ignore names dated further than this into the future: a wrong clock says nothing about the time of the write."""
_LISTING_S = 300.0
_KIND = AlertKind.TARGET_SHARED


def find_other_cluster_write_time(names: Iterable[str], own_mark: str, since_s: float, now_s: float) -> float | None:
    """Return the Unix time of another cluster's latest recent backup or WAL chunk after `since_s`, or None.

    Each object's name has a mark that identifies its cluster. This cluster's mark is `own_mark`.
    """
    times_s = []
    for text in names:
        if (name := parse_backup_name(text)) is not None and not name.may_belong_to(own_mark):
            times_s.append(name.began_s)
        elif isinstance(chunk := parse_entry(text), Chunk) and chunk.history.owner != own_mark:
            times_s.append(chunk.until_ms / 1000)
    return max((at_s for at_s in times_s if max(since_s, now_s - RECENT_S) < at_s < now_s + _AHEAD_S), default=None)


def make_shared_target_alert(schedule: BackupSchedule, at_s: float) -> ObservedProblem:
    message = (
        f"another cluster wrote to the target of backup schedule {schedule.name} at"
        f" {format_utc(at_s)[:16].replace('T', ' ')} UTC. If one of the two was restored from the other, both may serve"
        " your apps, each with its own data: shut down the one that is not in use. Otherwise give one of the schedules"
        " another prefix or directory"
    )
    return ObservedProblem(Severity.CRITICAL, f"volume/{schedule.spec.volume}", message)


class BackupTargetWatch:
    """Checks the backup targets of this node's volumes at startup, after each backup, and periodically."""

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
        """Run until cancelled."""
        await self._caught_up()
        before, all_due_s = self._fsm.state.backup_schedules, -math.inf
        while True:
            schedules = self._fsm.state.backup_schedules
            if trio.current_time() >= all_due_s:
                due, all_due_s = sorted(schedules), trio.current_time() + CHECK_INTERVAL_S
            else:
                due = [name for name, new in schedules.items() if _has_new_backup_or_spec(before.get(name, new), new)]
            before = schedules
            # Check sequentially, because each WAL listing uses memory.
            for name in due:
                with catch_and_report(f"backup schedule {name}"):
                    await self._check_schedule_target(name)
            with trio.move_on_at(all_due_s):
                await self._fsm.wait_for_change(backup_schedules=schedules)

    async def _check_schedule_target(self, name: str) -> None:
        state = self._fsm.state
        schedule = state.backup_schedules.get(name)
        if schedule is None or state.cluster is None or state.feature_level < ALERT_KINDS_SINCE[_KIND]:
            return
        if state.volumes[schedule.spec.volume].node_id != self._node_id:
            return
        at_s = None
        # A suspended schedule only reads, as in the dry run of a recovery.
        if not schedule.spec.suspended:
            try:
                with trio.fail_after(_LISTING_S):
                    names = await self._list_object_names(schedule)
            except (StoreError, trio.TooSlowError) as error:
                # If the schedule needs to list its target, its backups report this.
                log.info("backup_target_not_checked", schedule=name, reason=str(error) or "no response")
                return
            # Older objects come from the lost cluster, or from an earlier use of the target.
            since_s = max(schedule.updated_at_s, state.cluster.created_at_s)
            mark = self._backups.mark_owner(schedule)
            at_s = await trio.to_thread.run_sync(find_other_cluster_write_time, names, mark, since_s, clock.now_s())
        if name in self._fsm.state.backup_schedules:
            problem = None if at_s is None else make_shared_target_alert(schedule, at_s)
            await try_propose_all(self._proposer, reconcile_alert(self._fsm.state, _KIND, name, problem, clock.now_s()))

    async def _list_object_names(self, schedule: BackupSchedule) -> list[str]:
        stores = [self._backups.open_store(schedule.spec, folder=folder) for folder in ("", "wal")]
        return [each.name for store in stores for each in await store.stored()]


def _has_new_backup_or_spec(before: BackupSchedule, now: BackupSchedule) -> bool:
    return (before.last_good, before.spec) != (now.last_good, now.spec)
