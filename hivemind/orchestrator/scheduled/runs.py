"""Starts the task attempts of job and hook runs, until each run has completed or timed out."""

from collections.abc import Iterable

from consensus.commands import AttemptRun, EndRun, RemoveTasks
from consensus.model.job_run import JobRunStatus, Run
from consensus.queries.nodes.drain import may_finish_during_drain
from consensus.store.state import State

Command = AttemptRun | EndRun | RemoveTasks


def plan_run_attempts(state: State, owners: Iterable[str], wall_s: float) -> list[Command]:
    """Return the commands for the unfinished runs of `owners` (jobs and deployments). `wall_s` is Unix time."""
    commands: list[Command] = []
    for owner in sorted(owners):
        for run in state.list_runs(owner):
            if not run.status.finished:
                commands += _plan_run(state, run, wall_s)
    return commands


def _plan_run(state: State, run: Run, wall_s: float) -> list[Command]:
    if wall_s >= run.timeout_at_s:
        return [EndRun(run.id, JobRunStatus.FAILED, f"it timed out after {run.policy.timeout_s:g} s")]
    active = [task for task in state.list_run_tasks(run) if not task.is_finished_job_attempt]
    # An attempt on a draining node is stopped. When it has ended, the next one starts on another node.
    evicted = [
        task.id
        for task in active
        if task.wanted and state.is_outdated(task) and not may_finish_during_drain(state, task)
    ]
    commands: list[Command] = [RemoveTasks(evicted)] if evicted else []
    slots = _slots_to_start(state, run, {task.slot for task in active})
    if slots and wall_s >= run.retry_at_s:
        commands.append(AttemptRun(run.id, slots))
    return commands


def _slots_to_start(state: State, run: Run, busy: set[int]) -> list[int]:
    """Return the slots that need a new attempt now. The slots in `busy` already have one."""
    if run.waits and state.list_earlier_runs_active_tasks(run):
        return []
    policy, done = run.policy, set(run.completed)
    count = min(policy.parallelism, policy.completions - len(done)) - len(busy)
    slots: list[int] = []
    for slot in range(1, policy.completions + 1):
        if len(slots) >= count:
            break
        if slot not in busy and slot not in done:
            slots.append(slot)
    return slots


def compute_next_check_s(state: State, owner: str) -> float:
    """Return when to plan `owner`'s runs again if nothing changes, in Unix seconds, or infinity for never."""
    instants = [float("inf")]
    for run in state.list_runs(owner):
        if not run.status.finished:
            instants.append(run.timeout_at_s)
            if _slots_to_start(
                state, run, {task.slot for task in state.list_run_tasks(run) if not task.is_finished_job_attempt}
            ):
                instants.append(run.retry_at_s)
    return min(instants)
