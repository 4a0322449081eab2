"""API views of the steps of a deploy, from the fetch of its commit to the checks of its services."""

from collections.abc import Iterator
from itertools import islice
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import strip_namespace
from consensus.model.pipeline_run import CLONE, DEPLOY, PipelineRun, PipelineRunStatus, StartedStep
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.task import Task, TaskState
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.root_causes import RootCause, find_root_cause
from consensus.queries.stacks.deploy_steps import list_changed_apps, list_started_replicas
from consensus.queries.stacks.stack_history import HistoryEntry
from consensus.store.state import State

StepStatus = Literal["pending", "running", "succeeded", "failed", "cancelled"]
_RUN_STEP_NAMES = {CLONE: "fetch", DEPLOY: "build"}
_RUN_STATUSES: dict[PipelineRunStatus, StepStatus] = {
    PipelineRunStatus.SUCCESS: "succeeded",
    PipelineRunStatus.FAILED: "failed",
    PipelineRunStatus.CANCELED: "cancelled",
}
_MAX_CONTAINERS = 3


class StackDeployStep(Struct, frozen=True, kw_only=True):
    """A step of a deploy.

    Attributes:
        name: `fetch`, a command step of the pipeline, `build`, `wait`, `migrate`, `start`, `check` or `rollback`. A
            deploy from before version 0.9.0 has `deploy` in place of the last five.
        duration_seconds: null until the step has ended.
        log_prefix: the word before its lines in the log of the history entry; null if its containers have its log.
        containers: while the step runs, some of the containers that it has started.
    """

    name: str
    status: StepStatus
    started_at: str | None = None
    duration_seconds: float | None = None
    log_prefix: str | None = None
    containers: list[str] = []


def list_deploy_steps(state: State, row: StackDeploy | None, run: PipelineRun | None) -> list[StackDeployStep]:
    """Return the steps of a deploy and of the run that submits it. `row` is None until the run has done so."""
    steps = [] if run is None else list(_list_run_steps(run, row))
    if row is not None:
        return [*steps, *_list_cluster_steps(state, row)]
    if run is None or run.status.ended:
        return steps
    coming = (name for name in ("fetch", "build", "start", "check") if all(each.name != name for each in steps))
    return [*steps, *(StackDeployStep(name=name, status="pending") for name in coming)]


def _make_step(started: StartedStep, end_s: float | None, status: StepStatus) -> StackDeployStep:
    return StackDeployStep(
        name=started.name,
        status="running" if end_s is None else status,
        started_at=format_utc(started.begun_at_s),
        duration_seconds=None if end_s is None else round(max(0.0, end_s - started.begun_at_s), 1),
    )


def _list_run_steps(run: PipelineRun, row: StackDeploy | None) -> Iterator[StackDeployStep]:
    """Yield the steps of a run until it submits its deploy."""
    # An attempt that has resumed the deploy of an earlier one began after the submission.
    started = [each for each in run.steps if row is None or each.begun_at_s <= row.created_at_s]
    ends = [*(each.begun_at_s for each in started[1:]), run.ended_at_s if row is None else row.created_at_s]
    for each, end_s in zip(started, ends, strict=False):
        status = _RUN_STATUSES.get(run.status, "running") if row is None and each is started[-1] else "succeeded"
        name = _RUN_STEP_NAMES.get(each.name, each.name)
        yield replace(_make_step(each, end_s, status), name=name, log_prefix=each.name)


def _list_cluster_steps(state: State, row: StackDeploy) -> Iterator[StackDeployStep]:
    started = list(row.steps) or [StartedStep("deploy", row.created_at_s)]
    cause = find_root_cause(state, HistoryEntry((row.number, 0), row))
    if cause is not None and cause.stage == "start" and any(each.name == "start" for each in started):
        # A service that crashes at once has not started, although its container has.
        started = [each for each in started if each.name != "check"]
    last = next((each for each in reversed(started) if each.name != "rollback"), None)
    for each, end_s in zip(started, [*(each.begun_at_s for each in started[1:]), row.finished_at_s], strict=True):
        step = _make_step(each, end_s, _choose_status(row, cause, each.name, is_last=each is last))
        if step.status == "running":
            tasks = islice(_list_step_containers(state, row, each.name), _MAX_CONTAINERS)
            step = replace(step, containers=[task.id for task in tasks])
        yield step
    if not row.status.is_final:
        coming = {"wait": ["migrate"] * bool(row.migrations) + ["start", "check"], "migrate": ["start", "check"]}
        names = (coming | {"start": ["check"]}).get(started[-1].name, [])
        yield from (StackDeployStep(name=name, status="pending") for name in names)


def _choose_status(row: StackDeploy, cause: RootCause | None, name: str, *, is_last: bool) -> StepStatus:
    """Return the status of a step that has ended. `is_last` marks the last step before any rollback."""
    if name == "rollback":
        results: dict[StackDeployStatus, StepStatus] = {
            StackDeployStatus.ROLLED_BACK: "succeeded",
            StackDeployStatus.FAILED: "failed",
        }
        return results.get(row.status, "cancelled")
    if not is_last or row.status is StackDeployStatus.SUCCEEDED:
        return "succeeded"
    return "cancelled" if cause is None or cause.stage == "cancelled" else "failed"


def _list_step_containers(state: State, row: StackDeploy, step: str) -> Iterator[Task]:
    if step in ("start", "check"):
        tasks = [task for app in list_changed_apps(state, row) for task in list_started_replicas(state, app)]
        yield from sorted(tasks, key=lambda task: (task.serving, strip_namespace(task.app), task.id))
    for name in (name for name, each in row.migrations.items() if step == "migrate" and each.status == "running"):
        if (app := find_row_by_name(state, "apps", row.stack, name)) is not None:
            yield from list_started_replicas(state, app)
        elif (job := find_row_by_name(state, "jobs", row.stack, name)) is not None:
            tasks = [task for run in state.list_runs(job.name)[-1:] for task in state.list_run_tasks(run)]
            yield from (task for task in tasks if task.status.state is TaskState.RUNNING)
