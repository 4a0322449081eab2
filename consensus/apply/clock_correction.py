"""Applies the commands that rewind schedules and timestamps after a wrong clock set them in the future."""

import math
from typing import Any

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import RewindSchedules, RewindTimes, RewindWaits
from consensus.outcomes import AnyOutcome, Done
from consensus.queries.future_timestamps import list_row_future_timestamps, reset_future_waits, should_rewind_timestamp
from consensus.store.timestamps import TimestampPurpose, list_rows_with_timestamps, map_timestamps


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


def rewind_future_timestamps(draft: Draft, command: RewindTimes) -> AnyOutcome:
    rows = list(list_rows_with_timestamps(draft.state))
    if not (future_s := sorted({at_s for _, row in rows for at_s in list_row_future_timestamps(row, command)})):
        return Done()
    # Map the future times into one second, preserving their order and keeping equal times equal.
    step_s = min(0.001, 1 / len(future_s))
    moved_s = {at_s: command.to_s + rank * step_s for rank, at_s in enumerate(future_s)}

    def correct(owner: Any, use: TimestampPurpose, at_s: float) -> float:
        if should_rewind_timestamp(command, use, at_s):
            return moved_s[at_s]
        if use is TimestampPurpose.DEADLINE and future_s[0] <= at_s < math.inf:
            # A deadline keeps the time that remained when the wrong clock was last used.
            return command.to_s + max(0.0, at_s - future_s[-1])
        if use is TimestampPurpose.EXPIRY and should_rewind_timestamp(
            command, TimestampPurpose.EVENT, created_s := owner.created_at_s
        ):
            return float(at_s - created_s + moved_s[created_s])
        return at_s

    for table, row in rows:
        if (corrected := map_timestamps(row, correct)) is not row:
            draft.put_with_corrected_times(table, corrected)
    return Done()


def rewind_timeout_starts(draft: Draft, command: RewindWaits) -> AnyOutcome:
    for table, row in list(list_rows_with_timestamps(draft.state)):
        if (corrected := reset_future_waits(row, command)) is not row:
            draft.put_with_corrected_times(table, corrected)
    return Done()
