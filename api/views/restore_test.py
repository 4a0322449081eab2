"""API views of restore tests, which verify a stack's backups by restoring them in isolation."""

import math
from typing import Literal

from msgspec import Struct

from api.views.container import format_optional_time
from api.views.stack_restore import make_restore_detail
from consensus.model.backup_policy import StackBackup
from consensus.queries.backups.clones import compute_restore_test_due_s
from consensus.queries.backups.restores import find_newest_restore
from consensus.store.state import State

_Status = Literal["untested", "queued", "running", "passed", "data_verified", "failed", "skipped"]


class RestoreTestItem(Struct, frozen=True, kw_only=True):
    """The current or last restore test of a stack.

    Attributes:
        status: ``data_verified`` if the data was read back, but the stack was not started or checked in isolation.
        message: the progress, or the reason for the result.
        point: the recovery point used by the last finished test, which ended at `finished_at`.
        last_passed_at: when a restored copy of the stack last started and passed all checks.
    """

    status: _Status
    message: str
    point: str | None
    finished_at: str | None
    last_passed_at: str | None
    next_test_at: str | None


def make_restore_test_item(state: State, row: StackBackup, now_s: float) -> RestoreTestItem:
    tests, due_s = row.tests, compute_restore_test_due_s(state, row, now_s)
    status, message = _describe_test_status(state, row)
    return RestoreTestItem(
        status=status,
        message=message,
        point=None if tests.last is None else tests.last.point or None,
        finished_at=format_optional_time(tests.ended_at_s),
        last_passed_at=format_optional_time(tests.passed_at_s),
        next_test_at=format_optional_time(None if due_s == math.inf else due_s),
    )


def _describe_test_status(state: State, row: StackBackup) -> tuple[_Status, str]:
    tests = row.tests
    if tests.namespace:
        if (restore := find_newest_restore(state, tests.namespace)) is None:
            return "running", "reading the recovery point"
        return "running", "checking the result" if restore.status.is_final else make_restore_detail(
            state, restore
        ).message
    if tests.is_requested:
        return "queued", "stacks are tested one at a time"
    if tests.last is None or (row.lost is not None and tests.last.status != "failed"):
        return "untested", ""
    return tests.last.status, tests.last.message
