"""Manages runs: executions of a job or of a deployment hook, each with one or more task attempts.

The reports about a run's tasks advance the run until it has succeeded or failed.
"""

from typing import Any

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.log.feature_levels import LOST_ATTEMPTS
from consensus.model.event import EventType
from consensus.model.job_run import MAX_LOST_ATTEMPTS, JobRunStatus, LostAttempt, Run, RunPolicy
from consensus.model.namespace import strip_namespace
from consensus.model.task import DesiredState, Task, TaskState

_EVENTS = {
    JobRunStatus.SUCCEEDED: EventType.RUN_SUCCEEDED,
    JobRunStatus.FAILED: EventType.RUN_FAILED,
    JobRunStatus.STOPPED: EventType.RUN_STOPPED,
}


def begin(
    draft: Draft,
    owner: str,
    revision: int,
    policy: RunPolicy,
    *,
    reason: str,
    number: int = 1,
    scheduled_at_s: float | None = None,
    alone: bool = False,
) -> tuple[Run, list[Task]]:
    """Create a run and its first tasks. The spec must already be stored under (`owner`, `revision`).

    If `alone` is true, creating the tasks waits until the containers of the owner's earlier runs have ended.
    """
    run = Run(
        id=f"{strip_namespace(owner)}-{draft.generate_id()}",
        owner=owner,
        revision=revision,
        policy=policy,
        number=number,
        reason=reason,
        scheduled_at_s=scheduled_at_s,
        created_at_s=draft.time_s,
    )
    if alone and draft.state.list_earlier_runs_active_tasks(run):
        run = replace(run, free_at_s=float("inf"), message="waits until the containers of the run before have ended")
    draft.put_run(run)
    emit_run_event(draft, EventType.RUN_STARTED, run)
    return run, create_attempt_tasks(draft, run, list(range(1, min(policy.parallelism, policy.completions) + 1)))


def create_attempt_tasks(draft: Draft, run: Run, slots: list[int]) -> list[Task]:
    """Create a task for each of `slots` that has neither an active task nor a successful task."""
    if run.waits:
        if draft.state.list_earlier_runs_active_tasks(run):
            return []
        run = replace(run, free_at_s=draft.time_s, message="")
        draft.put_run(run)
    taken = {task.slot for task in draft.state.list_run_tasks(run) if not task.is_finished_job_attempt} | set(
        run.completed
    )
    tasks = []
    for slot in slots:
        if slot in taken or not 1 <= slot <= run.policy.completions:
            continue
        taken.add(slot)
        task = Task(
            id=f"{strip_namespace(run.owner)}.{slot}.{draft.generate_id()}",
            app=run.owner,
            slot=slot,
            revision=run.revision,
            generation=1,
            created_at_s=draft.time_s,
            run=run.id,
        )
        draft.put_task(task)
        tasks.append(task)
    return tasks


def on_task_change(draft: Draft, before: Task, task: Task) -> None:
    """Update the run of `task` after a change of the task's status."""
    run = draft.state.runs.get(task.run)
    if run is None or run.status.finished or before.is_finished_job_attempt or not task.is_finished_job_attempt:
        return
    status = task.status
    if status.state is TaskState.COMPLETED:
        completed = tuple(sorted({*run.completed, task.slot}))
        run = replace(run, completed=completed)
        if len(completed) >= run.policy.completions:
            finish(draft, run, JobRunStatus.SUCCEEDED, "")
        else:
            draft.put_run(run)
    elif not _was_task_stopped_by_cluster(run, task) and (
        status.state is not TaskState.STOPPED or before.status.state >= TaskState.STARTING
    ):
        _record_failed_attempt(draft, run, status.message or f"attempt {task.id} was {status.state.api_name}")


def _was_task_stopped_by_cluster(run: Run, task: Task) -> bool:
    """Return whether the cluster stopped the task, as for a drain, so that it does not count as a failure.

    In a run without retries the stop does count as a failure, because the work must not start twice.
    """
    return not task.wanted and run.policy.backoff_limit > 0


def on_task_lost(draft: Draft, task: Task) -> None:
    """Count a failure if `task`, which is being deleted, may have run and has not reported its end."""
    run = draft.state.runs.get(task.run)
    if run is None or run.status.finished or task.is_finished_job_attempt or task.status.state < TaskState.STARTING:
        return
    if _was_task_stopped_by_cluster(run, task):
        return
    _record_failed_attempt(draft, run, f"attempt {task.id} was lost with node {task.node_id}")


def record_lost_attempt(draft: Draft, task: Task) -> None:
    """Record which node has the log of `task`, before the task is detached from that lost node."""
    run = draft.state.runs.get(task.run)
    if run is not None and task.node_id is not None and draft.state.feature_level >= LOST_ATTEMPTS:
        lost = (*run.lost_attempts, LostAttempt(task_id=task.id, slot=task.slot, node_id=task.node_id))
        draft.put_run(replace(run, lost_attempts=lost[-MAX_LOST_ATTEMPTS:]))


def _record_failed_attempt(draft: Draft, run: Run, message: str) -> None:
    failures = run.failures + 1
    retry_at_s = draft.time_s + run.policy.delay_s(failures)
    run = replace(run, failures=failures, message=message, retry_at_s=retry_at_s)
    if failures > run.policy.backoff_limit:
        finish(draft, run, JobRunStatus.FAILED, message)
    else:
        draft.put_run(run)


def finish(draft: Draft, run: Run, status: JobRunStatus, message: str) -> None:
    """End a run, and stop its active tasks."""
    run = replace(run, status=status, message=message, finished_at_s=draft.time_s)
    draft.put_run(run)
    for task in draft.state.list_run_tasks(run):
        if not task.is_finished_job_attempt:
            stop_task(draft, task)
    emit_run_event(draft, _EVENTS[status], run)


def stop_task(draft: Draft, task: Task) -> None:
    """Stop a task and keep its logs. A task without a node is deleted."""
    if task.node_id is None:
        draft.delete_task(task)
    elif task.wanted:
        draft.put_task(replace(task, desired_state=DesiredState.STOPPED))


def emit_run_event(draft: Draft, event_type: EventType, run: Run, **more: Any) -> None:
    about = {
        "id": run.id,
        "run_id": run.id,
        "job": run.owner,
        "number": run.number,
        "status": run.status.value,
        "reason": run.reason,
        "failures": run.failures,
        "message": run.message,
    }
    draft.emit_event(event_type, [f"run/{run.id}", f"job/{run.owner}"], **{**about, **more})
