"""Summarizes the stored results of backup integrity checks, for both the API and alerts."""

from collections.abc import Sequence
from typing import Literal

from consensus.log.feature_levels import RECORDED_CHECKS
from consensus.model.backup_policy import CheckReport, StackBackup
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.store.state import State

CheckStatus = Literal["passed", "damaged", "unchecked"]
_MAX_LISTED = 3


def get_recovery_point_check_status(row: StackBackup, point: str) -> tuple[CheckStatus, str]:
    """Return the check status of one recovery point, and a description of any damage."""
    report = row.check.report
    if point in report.damaged:
        return "damaged", report.damaged[point]
    if row.lost is not None and row.lost.result.point == point and not row.check.error:
        return "damaged", row.lost.reason
    return "passed" if point in report.points and not row.check.error else "unchecked", ""


def list_damaged_points(row: StackBackup) -> set[str]:
    """Return the IDs of the recovery points whose status is `damaged`."""
    known = [*row.check.report.damaged, *([] if row.lost is None else [row.lost.result.point])]
    return {point for point in known if get_recovery_point_check_status(row, point)[0] == "damaged"}


def get_stack_backup_check_status(row: StackBackup) -> CheckStatus:
    """Return the overall check status of a stack's backups.

    If the latest check could not be completed, earlier damage is still reported, but an earlier pass is not.
    """
    if row.check.report.damaged or (row.lost is not None and not row.check.error):
        return "damaged"
    if row.last_good is not None:
        return get_recovery_point_check_status(row, row.last_good.point)[0]
    return "passed" if row.check.report.points and not row.check.error else "unchecked"


def has_testable_backup(state: State, stack: str) -> bool:
    """Return whether the stack has a backup for a restore test. A damaged one counts, so that the test reports it."""
    row = get_stack_backup_state(state, stack)
    return row.last_good is not None or (row.lost is not None and state.feature_level >= RECORDED_CHECKS)


def explain_missing_check_result(state: State, row: StackBackup) -> str:
    """Return why the stack's backups have no current check result, or "" if they have one or none exist."""
    if row.check.error:
        return f"the recovery points are not checked: {row.check.error}"
    if row.last_good is None or row.last_good.point in row.check.report.points:
        return ""
    if state.feature_level < RECORDED_CHECKS:
        return "checks of recovery points are not recorded until all nodes are upgraded"
    return "the last backup has not been checked yet"


def describe_damaged_recovery_points(row: StackBackup) -> str:
    """Return a message about the stack's damaged recovery points, or "" if there are none.

    Damage to the last good backup is left out, because it is reported as the stack's status `failed`.
    """
    damaged, stack = row.check.report.damaged, row.stack
    points = sorted((each for each in damaged if row.lost is None or each != row.lost.result.point), reverse=True)
    if not points:
        return ""
    return (
        f"stack {stack} has damaged recovery points ({format_truncated_list(points)}):"
        f" {damaged[points[0]]}. Put the objects back"
        f" from a copy, or delete each point with `hivemind backup rm {stack} {points[0]}`. With `--salvage`, a restore"
        " or an export returns the intact files"
    )


def describe_orphan_snapshots(stack: str, report: CheckReport) -> str:
    if not report.orphans:
        return ""
    return (
        f"stack {stack} has snapshots without a manifest ({format_truncated_list(report.orphans)}). They"
        " are kept, and restic"
        " may be able to restore them. Put the manifests back from a copy, or delete each point's data with"
        f" `hivemind backup rm {stack} {report.orphans[0]}`"
    )


def format_truncated_list(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else ""
    return ", ".join(names[:_MAX_LISTED]) + more
