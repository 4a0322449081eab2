"""Raises alerts about scheduled jobs whose runs fail or cannot start.

An alert is resolved by the job's next success, or by its deletion.
"""

from collections.abc import Iterator

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.cron_schedule import next_due_s
from consensus.model.job import Job
from consensus.model.job_run import JobRunStatus, Run
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task, TaskState
from consensus.queries.alert_reconciliation import ObservedProblem, make_resolve_alert_commands, reconcile_alert
from consensus.queries.rollouts.job_dependencies import explain_run_blocker
from consensus.store.state import State

_KIND = AlertKind.JOB_FAILED
_RESOURCE = "job/"
_MIN_FAILED_ATTEMPTS = 2
"""The number of failed attempts from which a run counts as failing.

Waiting for the run to end would take ten minutes with the default retries.
"""
_OVERDUE_ALERT_DELAY_S = 1800.0
"""How long a due run may wait for the job's dependencies without an alert: longer than a slow migration."""


def plan_job_alert(state: State, job: Job, wall_s: float) -> Iterator[RaiseAlert | ResolveAlert]:
    """Yield the commands that raise, update or resolve the alert about `job`. `wall_s` is Unix time.

    The caller must plan the alert and the pruning of old runs from the same state, and propose the alert first.
    """
    if (hold := explain_run_blocker(state, job)) and wall_s >= compute_overdue_alert_time_s(job):
        headline = f"job {job.name} is overdue"
        message = f"{headline}: its new version {hold}; deploy a fix, or roll back"
        problem = ObservedProblem(Severity.WARNING, f"{_RESOURCE}{job.name}", message, headline=headline)
        yield from reconcile_alert(state, _KIND, job.name, problem, wall_s, refresh=False)
        return
    run = _find_latest_conclusive_run(state, job)
    has_succeeded = run is not None and run.status is JobRunStatus.SUCCEEDED
    # Resolve the alert if the job has never run: it may have taken the name of a deleted job.
    if job.spec.schedule is None or job.next_number == 1 or has_succeeded:
        yield from reconcile_alert(state, _KIND, job.name, None, wall_s)
    elif run is not None:
        message = _describe_failed_run(job, run)
        # `failed_replicas` appends the last log lines to this message when it is raised.
        problem = ObservedProblem(Severity.WARNING, f"{_RESOURCE}{job.name}", message, headline=message)
        yield from reconcile_alert(state, _KIND, job.name, problem, wall_s, refresh=False)


def compute_overdue_alert_time_s(job: Job) -> float:
    """Return when a job that waits for its dependencies gets an alert, in Unix seconds; infinity for never."""
    if job.spec.schedule is None or job.spec.suspended:
        return float("inf")
    return next_due_s(job.spec.schedule, job.spec.time_zone, job.scheduled_until_s) + _OVERDUE_ALERT_DELAY_S


def has_job_alert(state: State, job: Job) -> bool:
    return _KIND.get_lifecycle_id(job.name) in state.alerts


def resolve_deleted_job_alerts(state: State) -> list[ResolveAlert]:
    """Resolve the alerts about jobs that no longer exist."""
    return make_resolve_alert_commands(state, [_KIND], kept=state.jobs)


def find_attempt_explaining_alert(state: State, alert: Alert) -> Task | None:
    """Return the attempt whose output explains `alert`; None if none has run, or the alert is not about a job."""
    job = state.jobs.get(alert.resource.removeprefix(_RESOURCE)) if alert.topic[0] is _KIND else None
    run = None if job is None else _find_latest_conclusive_run(state, job)
    ran = [] if run is None else [task for task in state.list_run_tasks(run) if task.status.state >= TaskState.STARTING]
    attempts = (task for task in ran if task.status.state is not TaskState.COMPLETED)
    return max(attempts, key=lambda task: (task.status.state is TaskState.FAILED, task.created_at_s), default=None)


def _find_latest_conclusive_run(state: State, job: Job) -> Run | None:
    """Return the job's newest run that has succeeded or is failing.

    Return None if there is no such run, or if a newer run was pruned and so the latest result is unknown.
    """
    for expected, run in zip(range(job.next_number - 1, 0, -1), reversed(state.list_runs(job.name)), strict=False):
        if run.number != expected:
            return None
        if run.status in (JobRunStatus.SUCCEEDED, JobRunStatus.FAILED) or run.failures >= _MIN_FAILED_ATTEMPTS:
            return run
    return None


def _describe_failed_run(job: Job, run: Run) -> str:
    name, namespace = strip_namespace(job.name), job.spec.namespace
    outcome = "failed" if run.status is JobRunStatus.FAILED else f"has failed {run.failures} times"
    return (
        f"run {run.number} of job {job.name} {outcome}: {run.message}; `hivemind job logs {name} {run.id} -n"
        f" {namespace}` shows its output, and `hivemind job run {name} -n {namespace} --wait` retries it"
    )
