"""API views of the cluster's backup policy, the backups of stacks, and recovery points."""

import math
from collections.abc import Collection, Iterable, Mapping
from typing import Literal

from msgspec import Struct, field

from api.views.backup_schedule import S3Body, format_backup_target, redact_s3_secret_key
from api.views.container import format_optional_time
from api.views.restore_test import RestoreTestItem, make_restore_test_item
from consensus.encoding.timestamp import format_utc
from consensus.model.backup import DirectoryTarget
from consensus.model.backup_policy import OFF, BackupPolicy, PointResult, StackBackup, StackBackupSettings
from consensus.model.recovery_point import Consistency, PointRetention, RecoveryPoint
from consensus.queries.backups import backup_checks, stack_backups
from consensus.queries.backups.backup_checks import CheckStatus
from consensus.queries.backups.restore_test_budget import plan_downloads
from consensus.queries.namespace_ownership import find_data_ownership
from consensus.queries.operations.operation_conflicts import explain_backup_delay
from consensus.store.state import State

_Status = Literal["unprotected", "waiting", "queued", "running", "succeeded", "failed", "off"]
_WEAKEST_FIRST: tuple[Consistency, ...] = ("dump", "live", "frozen", "snapshot", "stopped")
"""Backup consistency methods, from the weakest guarantee to the strongest.

`dump` is the weakest, because it covers only the database, and the volume's other files are copied while in use.
"""


class BackupPolicyDetail(Struct, frozen=True, kw_only=True):
    """The cluster's backup policy, without its secrets.

    Attributes:
        append_only: whether the credentials lack delete permission, so that `hivemind backup prune` must run elsewhere.
        verify_budget_bytes: how much scheduled restore tests may download per month, or 0 for no limit.
        verify_monthly_bytes: an estimate of how much the tests download per month.
        verify_cycle_days: how long the tests take to read all data once, or 0 if no test is scheduled.
        state_stored_at: when the cluster state was last uploaded.
        state_pending: whether a user-requested upload of the cluster state is still pending.
        state_error: why the last upload failed, or null if it succeeded.
    """

    location: str
    target: DirectoryTarget | S3Body
    schedule: str
    time_zone: str
    keep: PointRetention
    keep_hours: int = 0
    append_only: bool = False
    verify_schedule: str
    verify_budget_bytes: int = 0
    verify_monthly_bytes: int = 0
    verify_cycle_days: int = 0
    created_at: str
    state_stored_at: str | None
    state_pending: bool
    state_error: str | None
    warnings: list[str] = []


class UnprotectedData(Struct, frozen=True):
    """A volume, host path or image that has no backup. `pending` is true if the next backup will include it."""

    name: str
    reason: str
    pending: bool = False


class StackBackupResult(Struct, frozen=True, kw_only=True):
    """A finished backup of a stack.

    `point` is the recovery point, or null if nothing was stored. `message` is the backup's error or warning.
    `uncovered` lists data that the stack needs but the recovery point lacks.
    """

    number: int
    status: Literal["succeeded", "failed"]
    point: str | None
    started_at: str
    finished_at: str
    consistency: Consistency | None
    bytes: int
    added_bytes: int
    message: str
    uncovered: list[UnprotectedData] = []


class RepositoryCheck(Struct, frozen=True, kw_only=True):
    """The result of checking that the backup repository still contains the objects of recovery points.

    The check does not read file data. Only a restore test does.

    Attributes:
        status: ``unchecked`` if there is no result, or if the last attempt failed.
        checked_at: when the last check finished.
        problems: the data that is damaged or has no manifest, and the reason if there is no current result.
    """

    status: CheckStatus = "unchecked"
    checked_at: str | None = None
    problems: list[str] = []


class StackBackupItem(Struct, frozen=True, kw_only=True):
    """The backup status of a stack, or of the apps, jobs and volumes in a namespace that is not a stack.

    Attributes:
        status: ``unprotected`` without a backup policy, ``waiting`` before the first backup, and ``off`` without a
            schedule.
        message: what a backup is waiting for, or the error or warning of the last backup.
        last_success_at: when the last successful backup started.
        last_good_point: the recovery point of that backup.
        consistency: the weakest consistency method that the backup used. Null if it has no volumes.
        uncovered: data that the stack needs but `last_good_point` lacks.
        done_bytes: how much of `total_bytes` the running backup has read.
        check: the repository check of all recovery points that this cluster has made of the stack.
        orphaned_points: the IDs of the recovery points that have data but no manifest.
    """

    name: str
    namespace: str
    status: _Status
    message: str
    last_success_at: str | None
    last_good_point: str | None
    consistency: Consistency | None
    next_backup_at: str | None
    unprotected: list[UnprotectedData]
    settings: StackBackupSettings
    last: StackBackupResult | None
    restore_test: RestoreTestItem
    uncovered: list[UnprotectedData] = []
    done_bytes: int | None = None
    total_bytes: int | None = None
    check: RepositoryCheck = field(default_factory=RepositoryCheck)
    orphaned_points: list[str] = []


class PointVolume(Struct, frozen=True):
    """A volume in a recovery point, or a host path if `host_path` is set."""

    name: str
    consistency: Consistency
    bytes: int
    warning: str
    host_path: str | None = None


class RecoveryPointItem(Struct, frozen=True, kw_only=True):
    """A recovery point: one backup of a stack in the backup repository.

    Attributes:
        cluster_id: the ID of the cluster that wrote it. A restored cluster has a new ID.
        complete: false if it lacks an image, or if a database's files were copied while in use. An incomplete point is
            never restored by default.
        bytes: the size of its data.
        added_bytes: how much it added to the size of the repository.
        pinned: whether it is retained until it is unpinned.
        check: whether the repository still has its objects. This is independent of `complete`.
        ownership: the ID of the namespace's ownership whose data it holds, which an admin can grant to a tenant.
    """

    id: str
    stack: str
    namespace: str
    cluster_id: str
    created_at: str
    consistency: Consistency | None
    complete: bool
    bytes: int
    added_bytes: int
    volumes: list[PointVolume]
    uncovered: list[UnprotectedData]
    pinned: bool = False
    check: RepositoryCheck = field(default_factory=RepositoryCheck)
    ownership: str = ""


def make_backup_policy_detail(
    state: State, policy: BackupPolicy, now_s: float, warnings: Iterable[str] = ()
) -> BackupPolicyDetail:
    settings, uploads, plan = policy.settings, policy.uploads, plan_downloads(state, policy.settings, now_s)
    return BackupPolicyDetail(
        location=format_backup_target(policy.access.target),
        target=redact_s3_secret_key(policy.access.target),
        schedule=settings.schedule,
        time_zone=settings.time_zone,
        keep=settings.keep,
        keep_hours=settings.keep_hours,
        append_only=policy.access.append_only,
        verify_schedule=settings.verify_schedule,
        verify_budget_bytes=settings.verify_budget_bytes,
        verify_monthly_bytes=plan.monthly_bytes,
        verify_cycle_days=plan.cycle_days,
        created_at=format_utc(policy.created_at_s),
        state_stored_at=format_optional_time(uploads.stored_at_s),
        state_pending=uploads.requested > uploads.handled,
        state_error=uploads.error or None,
        warnings=list(warnings),
    )


def make_stack_backup_item(state: State, stack: str, now_s: float) -> StackBackupItem:
    row, due_s = (
        stack_backups.get_stack_backup_state(state, stack),
        stack_backups.compute_next_backup_s(state, stack, now_s),
    )
    good, (status, message) = row.last_good, _describe_backup_status(state, row, is_due=due_s <= now_s)
    return StackBackupItem(
        name=stack,
        namespace=stack,
        status=status,
        message=message,
        last_success_at=None if good is None else format_utc(good.started_at_s),
        last_good_point=None if good is None else good.point,
        consistency=None if good is None else _find_weakest_consistency(good.report.volumes.values()),
        next_backup_at=None if due_s == math.inf or row.running else format_utc(due_s),
        unprotected=[
            UnprotectedData(name, reason, reason in (stack_backups.PENDING, stack_backups.LOST))
            for name, reason in sorted(stack_backups.map_data_without_good_backup(state, stack, now_s).items())
        ],
        uncovered=_list_unprotected_data({} if good is None else good.report.uncovered),
        settings=row.settings,
        restore_test=make_restore_test_item(state, row, now_s),
        last=None if row.last is None else _make_backup_result_view(row.last),
        check=_make_repository_check_view(state, row),
        orphaned_points=list(row.check.report.orphans),
    )


def _make_repository_check_view(state: State, row: StackBackup) -> RepositoryCheck:
    problems = (
        backup_checks.describe_damaged_recovery_points(row),
        backup_checks.describe_orphan_snapshots(row.stack, row.check.report),
        backup_checks.explain_missing_check_result(state, row),
    )
    return RepositoryCheck(
        status=backup_checks.get_stack_backup_check_status(row),
        checked_at=format_optional_time(row.check.checked_at_s),
        problems=list(filter(None, problems)),
    )


def _make_recovery_point_check_view(row: StackBackup, point: str) -> RepositoryCheck:
    status, problem = backup_checks.get_recovery_point_check_status(row, point)
    checked_at_s = row.check.checked_at_s if point in row.check.report.points else None
    return RepositoryCheck(
        status=status, checked_at=format_optional_time(checked_at_s), problems=[problem] if problem else []
    )


def _describe_backup_status(state: State, row: StackBackup, *, is_due: bool) -> tuple[_Status, str]:
    if suspension := stack_backups.explain_suspended_backups(state):
        return "unprotected" if state.backup_policy is None else "off", suspension
    if row.running is not None:
        return "running", ""
    if row.lost is not None and not row.is_requested:
        return "failed", stack_backups.describe_lost_backup(row)
    if row.is_requested or is_due:
        return "queued", explain_backup_delay(state, row.stack)
    if row.last is not None and row.last.report.failure:
        return "failed", row.last.report.failure
    if stack_backups.is_removed(state, row.stack):
        return "off", "only the stack's volumes are left; its recovery points are kept"
    if stack_backups.get_schedule(state, row.stack) == OFF:
        return "off", "the schedule is off"
    return ("waiting", "") if row.last_good is None else ("succeeded", row.last_good.report.warning)


def _make_backup_result_view(result: PointResult) -> StackBackupResult:
    report = result.report
    return StackBackupResult(
        number=result.number,
        status="failed" if report.failure else "succeeded",
        point=result.point if report.is_stored else None,
        started_at=format_utc(result.started_at_s),
        finished_at=format_utc(result.ended_at_s),
        consistency=_find_weakest_consistency(report.volumes.values()),
        bytes=report.size_bytes,
        added_bytes=report.added_bytes,
        message=report.failure or report.warning,
        uncovered=_list_unprotected_data(report.uncovered),
    )


def make_recovery_point_item(state: State, point: RecoveryPoint, pinned: Collection[str]) -> RecoveryPointItem:
    return RecoveryPointItem(
        id=point.id,
        stack=point.name,
        namespace=point.name,
        cluster_id=point.incarnation,
        created_at=format_utc(point.at_s),
        consistency=_find_weakest_consistency(each.consistency for each in point.volumes),
        complete=point.complete,
        pinned=point.id in pinned,
        check=_make_recovery_point_check_view(stack_backups.get_stack_backup_state(state, point.name), point.id),
        bytes=point.size_bytes,
        added_bytes=point.added_bytes,
        volumes=[
            PointVolume(v.name, v.consistency, v.data.size_bytes, v.warning, v.host_path or None) for v in point.volumes
        ],
        uncovered=_list_unprotected_data(point.uncovered),
        ownership=find_data_ownership(state, point.name, point.provenance),
    )


def _list_unprotected_data(gaps: Mapping[str, str]) -> list[UnprotectedData]:
    return [UnprotectedData(*each) for each in sorted(gaps.items())]


def _find_weakest_consistency(methods: Iterable[Consistency]) -> Consistency | None:
    return min(methods, key=_WEAKEST_FIRST.index, default=None)
