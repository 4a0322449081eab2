"""Starts the scheduled runs of jobs, raises their alerts, and prunes the oldest finished runs.

If several scheduled times passed while there was no leader, or while the job waited for its dependencies, only one run
is started. Applying a command twice for the same scheduled time starts only one run, so two leaders may safely propose
it.
"""

from collections.abc import Iterable

from consensus.commands import ForgetRuns, RaiseAlert, ReleaseJob, ResolveAlert, ScheduleRun
from consensus.model.cron_schedule import last_due_s, next_due_s
from consensus.model.job import Job
from consensus.model.job_run import JobRunStatus, Run
from consensus.queries.rollouts.job_dependencies import explain_run_blocker, has_pending_dependencies
from consensus.store.state import State
from hivemind.orchestrator.alerts import job_alerts

Command = ScheduleRun | ReleaseJob | ForgetRuns | RaiseAlert | ResolveAlert


def plan_job_commands(state: State, names: Iterable[str], wall_s: float) -> list[Command]:
    """Return the commands that the jobs among `names` need now. `wall_s` is Unix time."""
    commands: list[Command] = []
    for name in sorted(names):
        job = state.jobs.get(name)
        if job is None:
            continue
        commands += job_alerts.plan_job_alert(state, job, wall_s)
        is_held = bool(explain_run_blocker(state, job))
        if has_pending_dependencies(job) and not is_held:
            commands.append(ReleaseJob(name))
        due = None if is_held else _find_due_run_time(job, wall_s)
        if due is not None:
            commands.append(ScheduleRun(name, due, _explain_run_skip(state, job, due, wall_s)))
        forgotten = _list_runs_to_prune(job, state.list_runs(name))
        if forgotten:
            commands.append(ForgetRuns([run.id for run in forgotten]))
    return commands


def _find_due_run_time(job: Job, wall_s: float) -> float | None:
    if job.spec.schedule is None or job.spec.suspended:
        return None
    return last_due_s(job.spec.schedule, job.spec.time_zone, job.scheduled_until_s, wall_s)


def _explain_run_skip(state: State, job: Job, due_s: float, wall_s: float) -> str:
    """Return why the run that is due at `due_s` must not start; "" if it may."""
    if any(run.scheduled_at_s == due_s for run in state.list_runs(job.name)):
        return "it had already run before the clock was set back"
    late_s = wall_s - due_s
    return f"it was {late_s:.0f} s late" if late_s > job.spec.starting_deadline_s else ""


def _list_runs_to_prune(job: Job, runs: list[Run]) -> list[Run]:
    good = [run for run in runs if run.status is JobRunStatus.SUCCEEDED]
    bad = [run for run in runs if run.status.finished and run.status is not JobRunStatus.SUCCEEDED]
    kept = job.spec.history
    return [*good[: max(0, len(good) - kept.succeeded)], *bad[: max(0, len(bad) - kept.failed)]]


def compute_next_check_s(state: State, job: Job, wall_s: float) -> float:
    """Return when the job must next be planned if nothing changes, in Unix seconds, or infinity for never."""
    if not explain_run_blocker(state, job):
        return compute_next_run_s(job)
    alert_at_s = job_alerts.compute_overdue_alert_time_s(job)
    return alert_at_s if alert_at_s > wall_s or not job_alerts.has_job_alert(state, job) else float("inf")


def compute_next_run_s(job: Job) -> float:
    """Return the job's next scheduled time in Unix seconds, or infinity if there is none."""
    if job.spec.schedule is None or job.spec.suspended:
        return float("inf")
    return next_due_s(job.spec.schedule, job.spec.time_zone, job.scheduled_until_s)
