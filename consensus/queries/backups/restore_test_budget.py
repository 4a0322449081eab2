"""Divides the monthly download budget for scheduled restore tests among the stacks.

All stacks get the same download limit per test. The part of the budget that small stacks do not need is used to raise
that limit. Actual downloads therefore never have to be counted.
"""

import math

from msgspec import Struct

from consensus.model.backup_policy import OFF, PolicySettings, StackBackup
from consensus.model.cron_schedule import next_due_s
from consensus.queries.backups.stack_backups import get_schedule
from consensus.store.state import State

_DAY_S = 86_400.0
_MONTH_S = 31 * _DAY_S
_MAX_COUNTED = 32


class DownloadPlan(Struct, frozen=True):
    """The planned download volume of scheduled restore tests.

    Attributes:
        limit_bytes: the limit for one test of one stack; None if there is no budget.
        period_s: the average interval between a stack's tests.
        cycle_days: how many days the tests take to read all data once.
    """

    limit_bytes: int | None = None
    period_s: float = _MONTH_S
    monthly_bytes: int = 0
    cycle_days: int = 0


def plan_downloads(state: State, settings: PolicySettings, now_s: float) -> DownloadPlan:
    if settings.verify_schedule == OFF:
        return DownloadPlan()
    period_s = _average_test_interval_s(settings, now_s)
    tested = (row for row in state.stack_backups.values() if get_schedule(state, row.stack) != OFF)
    sizes, rounds = sorted(filter(None, map(_estimate_download_bytes, tested))), math.ceil(_MONTH_S / period_s)
    limit = (
        max(1, _compute_fair_share_bytes(sizes, settings.verify_budget_bytes // rounds))
        if settings.verify_budget_bytes
        else None
    )
    parts = math.ceil(sizes[-1] / limit) if sizes and limit else 1
    monthly_bytes = rounds * sum(min(each, limit or each) for each in sizes)
    return DownloadPlan(limit, period_s, monthly_bytes, math.ceil(round(parts * period_s / _DAY_S, 1)))


def compute_download_limit_bytes(state: State, row: StackBackup, now_s: float) -> int | None:
    """Return how much the stack's scheduled test may download now, or None for no limit."""
    if state.backup_policy is None:
        return None
    plan, tests = plan_downloads(state, state.backup_policy.settings, now_s), row.tests
    if plan.limit_bytes is None or not tests.skips or tests.ended_at_s is None:
        return plan.limit_bytes
    # A skipped test is retried ahead of schedule and may already have used its share, so the limit is prorated by the
    # elapsed time.
    return int(plan.limit_bytes * min(1.0, max(0.0, now_s - tests.ended_at_s) / plan.period_s))


def _estimate_download_bytes(row: StackBackup) -> int:
    if row.last_good is None:
        return 0
    return row.tests.total_bytes or row.last_good.report.size_bytes


def _compute_fair_share_bytes(ascending: list[int], left_bytes: int) -> int:
    for position, size in enumerate(ascending):
        if size > (share := left_bytes // (len(ascending) - position)):
            return share
        left_bytes -= size
    # All stacks fit, so the remaining budget is shared equally as headroom.
    return max(ascending, default=0) + left_bytes // max(1, len(ascending))


def _average_test_interval_s(settings: PolicySettings, now_s: float) -> float:
    first_s = last_s = next_due_s(settings.verify_schedule, settings.time_zone, now_s)
    for count in range(1, _MAX_COUNTED + 1):
        if (
            last_s == math.inf
            or (last_s := next_due_s(settings.verify_schedule, settings.time_zone, last_s)) == math.inf
        ):
            return _MONTH_S
        if count == _MAX_COUNTED or last_s - first_s >= _MONTH_S:
            break
    return (last_s - first_s) / count
