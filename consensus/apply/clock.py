"""Applies the commands that rewind schedules and timestamps after a wrong clock set them in the future."""

from __future__ import annotations

import math
from typing import Any

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import RewindSchedules, RewindTimes, RewindWaits
from consensus.outcomes import AnyOutcome, Done
from consensus.queries.future_times import is_rewound, list_future_s, restart_waits
from consensus.store.timestamps import Use, change_times, list_rows


def rewind(draft: Draft, command: RewindSchedules) -> AnyOutcome:
    state, now_s = draft.state, command.now_s
    for _, schedule in sorted(state.backup_schedules.items()):
        if max(schedule.scheduled_until_s, schedule.verified_until_s) > now_s:
            until_s, verified_s = min(now_s, schedule.scheduled_until_s), min(now_s, schedule.verified_until_s)
            draft.put(replace(schedule, scheduled_until_s=until_s, verified_until_s=verified_s))
    for _, job in sorted(state.jobs.items()):
        if job.scheduled_until_s > now_s:
            draft.put_job(replace(job, scheduled_until_s=now_s))
    for _, pipeline in sorted(state.pipelines.items()):
        if pipeline.scheduled_until_s > now_s:
            draft.put(replace(pipeline, scheduled_until_s=now_s))
    return Done()


def rewind_times(draft: Draft, command: RewindTimes) -> AnyOutcome:
    rows = list(list_rows(draft.state))
    if not (future_s := sorted({at_s for _, row in rows for at_s in list_future_s(row, command)})):
        return Done()
    # Map the future times into one second, preserving their order and keeping equal times equal.
    step_s = min(0.001, 1 / len(future_s))
    moved_s = {at_s: command.to_s + rank * step_s for rank, at_s in enumerate(future_s)}

    def correct(owner: Any, use: Use, at_s: float) -> float:
        if is_rewound(command, use, at_s):
            return moved_s[at_s]
        if use is Use.DEADLINE and future_s[0] <= at_s < math.inf:
            # A deadline keeps the time that remained when the wrong clock was last used.
            return command.to_s + max(0.0, at_s - future_s[-1])
        if use is Use.EXPIRY and is_rewound(command, Use.EVENT, created_s := owner.created_at_s):
            return float(at_s - created_s + moved_s[created_s])
        return at_s

    for table, row in rows:
        if (corrected := change_times(row, correct)) is not row:
            draft.put_retimed(table, corrected)
    return Done()


def rewind_waits(draft: Draft, command: RewindWaits) -> AnyOutcome:
    for table, row in list(list_rows(draft.state)):
        if (corrected := restart_waits(row, command)) is not row:
            draft.put_retimed(table, corrected)
    return Done()
