"""Brings back the schedules that have run ahead with a wrong clock."""

from __future__ import annotations

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import RewindSchedules
from consensus.outcomes import AnyOutcome, Done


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
