"""The recorded check of a stack's recovery points, in the words that the API and the alerts share. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from consensus.log.features import RECORDED_CHECKS
from consensus.model.backup_policy import CheckReport, StackBackup
from consensus.queries.stack_backups import get_stack_backup
from consensus.store.state import State

CheckStatus = Literal["passed", "damaged", "unchecked"]
_MAX_LISTED = 3


def get_point_status(row: StackBackup, point: str) -> tuple[CheckStatus, str]:
    """Return the result for one recovery point, and what is wrong with it."""
    report = row.check.report
    if point in report.damaged:
        return "damaged", report.damaged[point]
    if row.lost is not None and row.lost.result.point == point and not row.check.error:
        return "damaged", row.lost.reason
    return "passed" if point in report.points and not row.check.error else "unchecked", ""


def get_stack_status(row: StackBackup) -> CheckStatus:
    """Known damage outlasts a failed check, but a pass does not."""
    if row.check.report.damaged or (row.lost is not None and not row.check.error):
        return "damaged"
    if row.last_good is not None:
        return get_point_status(row, row.last_good.point)[0]
    return "passed" if row.check.report.points and not row.check.error else "unchecked"


def has_testable_backup(state: State, stack: str) -> bool:
    """Return whether a user can request a restore test. A damaged backup counts, so that the test reports it."""
    row = get_stack_backup(state, stack)
    return row.last_good is not None or (row.lost is not None and state.feature_level >= RECORDED_CHECKS)


def explain_unchecked(state: State, row: StackBackup) -> str:
    """Return why the stack's backups have no current check; "" if they have one, or if there are none."""
    if row.check.error:
        return f"the recovery points are not checked: {row.check.error}"
    if row.last_good is None or row.last_good.point in row.check.report.points:
        return ""
    if state.feature_level < RECORDED_CHECKS:
        return "checks of recovery points are not recorded until all nodes are upgraded"
    return "the last backup has not been checked yet"


def describe_damage(row: StackBackup) -> str:
    """Describe the damaged points, except for the last good backup, whose loss makes the stack's status `failed`."""
    damaged, stack = row.check.report.damaged, row.stack
    points = sorted((each for each in damaged if row.lost is None or each != row.lost.result.point), reverse=True)
    if not points:
        return ""
    return (
        f"stack {stack} has damaged recovery points ({abbreviate(points)}): {damaged[points[0]]}. Put the objects back"
        f" from a copy, or delete each point with `hivemind backup rm {stack} {points[0]}`. With `--salvage`, a restore"
        " or an export returns the intact files"
    )


def describe_orphans(stack: str, report: CheckReport) -> str:
    if not report.orphans:
        return ""
    return (
        f"stack {stack} has snapshots without a manifest ({abbreviate(report.orphans)}). They are kept, and restic"
        " may be able to restore them. Put the manifests back from a copy, or delete each point's data with"
        f" `hivemind backup rm {stack} {report.orphans[0]}`"
    )


def abbreviate(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else ""
    return ", ".join(names[:_MAX_LISTED]) + more
