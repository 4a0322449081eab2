"""Alerts about scheduled jobs whose runs fail. An alert ends with the next success, or with its job."""

from __future__ import annotations

from collections.abc import Iterator

import trio
from msgspec.structs import replace

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.job import Job
from consensus.model.namespace import short
from consensus.model.run import Run, RunStatus
from consensus.model.task import TaskState
from consensus.store.state import State
from hivemind.orchestrator.alerts import raise_alert
from hivemind.orchestrator.deps import LastLines
from hivemind.orchestrator.failed_replicas import READ_TIMEOUT_S

_KIND = AlertKind.JOB_FAILED
_RESOURCE = "job/"
_FAILS_FROM = 2
"""The number of failed attempts from which a run counts as failing. With the default retries, it ends only after ten
minutes."""
_LINES, _LINE_LENGTH = 3, 200


def plan(state: State, job: Job, wall_s: float) -> Iterator[RaiseAlert | ResolveAlert]:
    """Raise, update or resolve the alert about `job`. `wall_s` is Unix time.

    It must be planned with the same state as the forgetting of runs, and be proposed before it.
    """
    alert = state.alerts.get(_KIND.id_of(job.name))
    run = _find_deciding_run(state, job)
    has_succeeded = run is not None and run.status is RunStatus.SUCCEEDED
    # A job without any run may have taken the name of a deleted one.
    if job.spec.schedule is None or job.next_number == 1 or has_succeeded:
        if alert is not None:
            yield ResolveAlert(alert.id)
    elif run is not None:
        message = _describe(job, run)
        if alert is None or not alert.message.startswith(message):
            resource = f"{_RESOURCE}{job.name}"
            yield raise_alert(
                state, _KIND, job.name, severity=Severity.WARNING, resource=resource, message=message, wall_s=wall_s
            )


def plan_deleted(state: State) -> list[ResolveAlert]:
    """Resolve the alerts about jobs that no longer exist."""
    alerts = (alert for alert in state.alerts.values() if alert.topic[0] is _KIND)
    return [ResolveAlert(alert.id) for alert in alerts if alert.resource.removeprefix(_RESOURCE) not in state.jobs]


async def add_last_lines(command: RaiseAlert, state: State, last_lines: LastLines) -> RaiseAlert:
    """Add the output of the last failed attempt to an alert about a job. Other alerts are returned as they are."""
    alert = command.alert
    job = state.jobs.get(alert.resource.removeprefix(_RESOURCE)) if alert.topic[0] is _KIND else None
    run = None if job is None else _find_deciding_run(state, job)
    tasks = [] if run is None else state.list_run_tasks(run)
    ran = [task for task in tasks if task.status.state >= TaskState.STARTING]
    attempts = [task for task in ran if task.status.state is not TaskState.COMPLETED]
    if not attempts:
        return command
    attempt = max(attempts, key=lambda task: (task.status.state is TaskState.FAILED, task.created_at_s))
    with trio.move_on_after(READ_TIMEOUT_S):
        if lines := [line.strip()[:_LINE_LENGTH] for line in await last_lines(attempt, _LINES) if line.strip()]:
            return RaiseAlert(replace(alert, message=f"{alert.message}. Last lines: {' | '.join(lines)}"))
    return command


def _find_deciding_run(state: State, job: Job) -> Run | None:
    """Return the newest run that has succeeded or fails; None if there is none, or a newer run is forgotten."""
    for expected, run in zip(range(job.next_number - 1, 0, -1), reversed(state.list_runs(job.name)), strict=False):
        if run.number != expected:
            return None
        if run.status in (RunStatus.SUCCEEDED, RunStatus.FAILED) or run.failures >= _FAILS_FROM:
            return run
    return None


def _describe(job: Job, run: Run) -> str:
    name, namespace = short(job.name), job.spec.namespace
    outcome = "failed" if run.status is RunStatus.FAILED else f"has failed {run.failures} times"
    return (
        f"run {run.number} of job {job.name} {outcome}: {run.message};"
        f" `hivemind job logs {name} {run.id} -n {namespace}` shows its output,"
        f" and `hivemind job run {name} -n {namespace} --wait` tries again"
    )
