"""Rechecks between backups that the backup repository still has each stack's recovery points.

This runs on the leader. Every backup already checks its stack's recovery points. A check reads the stack's whole index,
so between backups the leader only lists the manifests periodically. It checks a stack again if that listing differs
from the recorded result, a restore or its test has failed, a problem is unresolved, or the result is too old. It
also compares the listings with the newest inventory.
"""

import math
from collections.abc import Callable, Collection, Mapping

import structlog
import trio
from msgspec.structs import replace

from consensus import clock
from consensus.commands import RecordBackupCheck, RecordPointPresence
from consensus.log.feature_levels import INVENTORIES, RECORDED_CHECKS
from consensus.model.alert import AlertKind, Severity
from consensus.model.backup import S3Target
from consensus.model.backup_policy import CheckReport, StackBackup
from consensus.model.recovery_point import RepositoryAccess
from consensus.model.restore import RestoreStatus
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.backups.stack_backups import apply_existence_check, find_expected_backup, get_stack_backup_state
from consensus.replica.background_proposals import retry_until_committed, try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.backups.integrity_checks import (
    REQUEST_WAIT_S,
    CheckProgress,
    add_last_good_point_to_report,
    find_damaged_data,
    list_manifests,
    summarize_check,
)
from runtime.backups.repository.repository import Repository
from runtime.stores.retries import StoreUnavailable, limit_retries_to_seconds
from runtime.stores.store import StoreError
from runtime.supervision.error_boundary import catch_and_report
lazy from runtime.backups.completeness.check import ClusterContents, Loss, Scope, format_losses

log = structlog.get_logger()

POLL_S = 300.0
_WAL_POLL_S = 3600.0
MAX_AGE_S = 25 * 3600.0
"""The maximum age of a check result. It is just over a day, so daily backups make extra checks unnecessary."""
_PAUSE_FACTOR = 100
"""The pause after an automatic check of a stack, as a multiple of the check's duration. It limits checks to 1 % of the
time.
"""
_MAX_ERROR_CHARACTERS = 2000


class _CheckRequest:
    """A user-requested repository check that callers can wait for. `problem` says why the check has no result."""

    def __init__(self) -> None:
        self.ended = trio.Event()
        self.problem = "the check is still running"

    def complete(self, problem: str) -> None:
        self.problem = problem
        self.ended.set()


class BackupChecker:
    """Checks the recovery points of one stack at a time. `open_repository` opens the backup policy's repository."""

    def __init__(self, fsm: StateMachine, proposer: Proposer, open_repository: Callable[[], Repository]) -> None:
        self._fsm, self._proposer, self._open = fsm, proposer, open_repository
        self._requests: dict[str, _CheckRequest] = {}
        self._requested = trio.Event()
        self._paused_until_s: dict[str, float] = {}
        self._wal_due_s, self._lacking_wal = -math.inf, set[str]()

    async def handle_check_request(self, stacks: list[str]) -> CheckProgress:
        """Handle CHECK_BACKUPS: queue checks of `stacks`, and wait for them up to `REQUEST_WAIT_S`.

        Pending requests for the same stack share one check.
        """
        requests = [self._requests.setdefault(stack, _CheckRequest()) for stack in stacks]
        self._requested.set()
        with trio.move_on_after(REQUEST_WAIT_S):
            for each in requests:
                await each.ended.wait()
        return CheckProgress(self._fsm.index, next((each.problem for each in requests if each.problem), ""))

    async def run_as_leader(self, _term: int) -> None:
        self._wal_due_s = -math.inf
        while True:
            requests, self._requests, self._requested = self._requests, {}, trio.Event()
            with limit_retries_to_seconds():
                await self._check_all_due(requests)
            with trio.move_on_after(POLL_S):
                await self._requested.wait()

    def _get_repository_access(self) -> RepositoryAccess | None:
        return None if (policy := self._fsm.state.backup_policy) is None else policy.access

    async def _check_all_due(self, requests: Mapping[str, _CheckRequest]) -> None:
        if (access := self._get_repository_access()) is None:
            await self._set_incomplete_alert("")
            return
        # Read the rows before listing the repository, so that the listing includes every backup that the rows know of.
        rows = self._fsm.state.stack_backups
        self._paused_until_s = {stack: at_s for stack, at_s in self._paused_until_s.items() if stack in rows}
        listed: Mapping[str, Mapping[str, str]] | StoreError
        try:
            listed = await list_manifests(self._open())
        except StoreError as error:
            listed = error
        else:
            with catch_and_report("check of the backup repository's inventory"):
                await self._check_inventories(access, requests)
        for stack in dict.fromkeys([*requests, *sorted(rows)]):
            problem = "the check has failed"
            with catch_and_report(f"check of stack {stack}"):
                if (row := rows.get(stack)) is None or row.last is None:
                    problem = ""
                elif isinstance(listed, StoreError):
                    is_lost = not isinstance(listed, StoreUnavailable)
                    problem = await self._record_check_failure(access, row, listed, is_lost=is_lost)
                else:
                    problem = await self._check_if_due(
                        access, row, listed.get(stack, {}), is_requested=stack in requests
                    )
            if stack in requests:
                requests[stack].complete(problem)
            await trio.lowlevel.checkpoint()

    async def _check_inventories(self, access: RepositoryAccess, requested: Collection[str]) -> None:
        """Raise or resolve the alert about what this cluster and its ancestors lack of their newest inventories.

        The check of each stack reports the stack's own recovery points.
        """
        if (cluster := self._fsm.state.cluster) is None or self._fsm.state.feature_level < INVENTORIES:
            return
        # Listing a WAL archive takes many requests, so only those that have lacked something are listed each time.
        is_due = trio.current_time() >= self._wal_due_s
        scope, losses = Scope(wal_of=None if is_due else {*requested, *self._lacking_wal}), list[Loss]()
        try:
            repository = self._open()
            for each in (cluster.id, *cluster.earlier_ids):
                reported = self._fsm.state.stack_backups if each == cluster.id else ()
                _, found = await ClusterContents(repository, each, scope).check_newest()
                losses += (loss for loss in found if loss.kind != "point" or loss.stack not in reported)
        except StoreError as error:
            # No alert here: the stacks' checks and the state uploads report a repository that cannot be read.
            log.info("inventory_not_checked", reason=str(error))
            return
        if self._get_repository_access() != access:
            return
        if is_due:
            self._wal_due_s = trio.current_time() + _WAL_POLL_S
        self._lacking_wal = {each.stack for each in losses if each.kind == "wal"}
        await self._set_incomplete_alert(
            f"the backup repository is incomplete: {format_losses(losses)[:_MAX_ERROR_CHARACTERS]}. Put the objects"
            f" back from a copy, or give them up with `hivemind backup prune {repository.location} --accept-loss"
            f" --passphrase-file FILE`{' and the options for its S3 key' * isinstance(access.target, S3Target)}"
            if losses
            else ""
        )

    async def _set_incomplete_alert(self, message: str) -> None:
        problem = ObservedProblem(Severity.WARNING, "cluster", message) if message else None
        commands = reconcile_alert(self._fsm.state, AlertKind.BACKUP_INCOMPLETE, "", problem, clock.now_s())
        await try_propose_all(self._proposer, commands)

    async def _check_if_due(
        self, access: RepositoryAccess, row: StackBackup, listed: Mapping[str, str], *, is_requested: bool
    ) -> str:
        """Check a stack if necessary. Return why the check produced no result, or "" if there was no such problem.

        `listed` maps each recovery point in the repository to the ID of the cluster that wrote it. A restored cluster
        has a new ID.
        """
        if change := self._explain_stale_result(access, row):
            return change
        repository, stack, began_s, good = self._open(), row.stack, trio.current_time(), find_expected_backup(row)
        own = {point for point, incarnation in listed.items() if incarnation == repository.incarnation}
        has_vanished = row.last_good is not None and row.last_good.point not in listed
        failed = {point: at_s for point, at_s in self._map_failed_restores(stack).items() if point in listed}
        newly_failed = {point for point, at_s in failed.items() if at_s > (row.check.checked_at_s or 0.0)}
        if not (is_requested or has_vanished or newly_failed or self._is_check_due(row, own)):
            return ""
        try:
            is_doubtful = is_requested or bool(newly_failed) or _has_test_failed_since_check(row)
            findings = await repository.survey(stack, before_s=clock.now_s(), is_doubtful=is_doubtful)
            # Ignore the data of failed backups: the repository learns of an interrupted backup only from the next one.
            orphans = {
                point: names for point, names in findings.orphans.items() if point not in row.failed_recovery_point_ids
            }
            report = summarize_check(replace(findings, orphans=orphans))
            if good is not None and good.point not in report.points:
                report = await add_last_good_point_to_report(
                    repository, stack, report, good.point, listed.get(good.point)
                )
            # A restore cannot mark damage in the read-only folder of an earlier cluster, so it must be found again.
            for point in sorted(failed.keys() - own - report.damaged.keys()):
                damage = row.check.report.damaged.get(point, "")
                if point in newly_failed or (damage and is_requested):
                    damage = await find_damaged_data(repository, stack, point, listed[point])
                if damage:
                    points = tuple(sorted({*report.points, point}))
                    report = replace(report, points=points, damaged=report.damaged | {point: damage})
        except StoreError as error:
            return await self._record_check_failure(access, row, error, is_lost=has_vanished)
        self._paused_until_s[stack] = began_s + _PAUSE_FACTOR * (trio.current_time() - began_s)
        return await self._record_check_result(access, row, report)

    def _map_failed_restores(self, stack: str) -> dict[str, float]:
        """Return when a restore of the stack last failed to fetch each recovery point, if checks can be recorded."""
        state, found = self._fsm.state, dict[str, float]()
        for each in state.list_restores(stack) if state.feature_level >= RECORDED_CHECKS else ():
            for point in each.points if each.status is RestoreStatus.FAILED and not each.is_fetched else ():
                found[point] = max(each.finished_at_s or 0.0, found.get(point, 0.0))
        return found

    def _is_check_due(self, row: StackBackup, own: Collection[str]) -> bool:
        if trio.current_time() < self._paused_until_s.get(row.stack, -math.inf):
            return False
        if self._fsm.state.feature_level < RECORDED_CHECKS:
            return row.lost is not None
        return _needs_check(row, own, clock.now_s())

    def _explain_stale_result(self, access: RepositoryAccess, row: StackBackup) -> str:
        """Return why a check result for `row` would be stale, or "" if it would still be valid."""
        now = get_stack_backup_state(self._fsm.state, row.stack)
        if now.running is not None:
            return f"a backup of stack {row.stack} is running, and checks it afterwards"
        if (self._get_repository_access(), now.last, now.check) != (access, row.last, row.check):
            return f"the backups of stack {row.stack} have changed during the check"
        return ""

    async def _record_check_result(self, access: RepositoryAccess, row: StackBackup, report: CheckReport) -> str:
        if change := self._explain_stale_result(access, row):
            return change
        if self._fsm.state.feature_level >= RECORDED_CHECKS:
            await retry_until_committed(self._proposer, RecordBackupCheck(row.stack, row.next_number, report))
        elif (good := find_expected_backup(row)) is not None:
            await self._record_last_point_presence(row, report.damaged.get(good.point, ""))
        return ""

    async def _record_check_failure(
        self, access: RepositoryAccess, row: StackBackup, error: StoreError, *, is_lost: bool
    ) -> str:
        """Record that a stack's backups cannot be checked.

        With `is_lost`, also record that its last good backup cannot be restored.
        """
        reason = str(error)[:_MAX_ERROR_CHARACTERS]
        log.info("backups_not_checked", stack=row.stack, reason=reason)
        if not self._explain_stale_result(access, row):
            if self._fsm.state.feature_level >= RECORDED_CHECKS and row.check.error != reason:
                await retry_until_committed(self._proposer, RecordBackupCheck(row.stack, row.next_number, error=reason))
            if is_lost:
                await self._record_last_point_presence(row, reason)
        return f"the repository cannot be checked: {reason}"

    async def _record_last_point_presence(self, row: StackBackup, problem: str) -> None:
        if (good := find_expected_backup(row)) is not None and apply_existence_check(row, good.point, problem) != row:
            await retry_until_committed(self._proposer, RecordPointPresence(row.stack, good.point, problem))


def _has_test_failed_since_check(row: StackBackup) -> bool:
    """Return whether a restore test has failed since the last check.

    A restore test reads file data and marks the packs in which it finds damage, so a new check may have a different
    result.
    """
    has_failed = row.tests.last is not None and row.tests.last.status == "failed"
    return has_failed and (row.tests.ended_at_s or 0.0) > (row.check.checked_at_s or 0.0)


def _needs_check(row: StackBackup, own: Collection[str], now_s: float) -> bool:
    """Return whether a stack's recorded check may be out of date.

    `own` has the repository's recovery points that were written under the cluster's current ID, which a restore
    changes.
    """
    check = row.check
    if check.checked_at_s is None or abs(now_s - check.checked_at_s) > MAX_AGE_S:
        return True
    # Missing objects may reappear, for example when a copy of the repository completes.
    if check.error or check.report.damaged or check.report.orphans or row.lost is not None:
        return True
    if _has_test_failed_since_check(row):
        return True
    return {*own, *([] if row.last_good is None else [row.last_good.point])} != set(check.report.points)
