"""Plans the suspension and resumption of a stack's scheduled jobs when the stack is stopped or started."""

from collections.abc import Iterator

from api.deploy_engine.plan.changes import PlannedChange
from api.dispatch.batch import Operation
from api.views.job import list_stack_jobs
from consensus.model.namespace import strip_namespace
from consensus.store.state import State


def plan_scheduled_job_suspension(state: State, stack: str) -> Iterator[PlannedChange]:
    """Plan to suspend the schedules, and to stop the runs in progress, which would lose the services they use."""
    for job in list_stack_jobs(state, stack):
        if job.spec.schedule is None:
            continue
        paths = [] if job.spec.suspended else ["suspend"]
        paths += [f"runs/{run.id}/stop" for run in state.list_runs(job.name) if not run.status.finished]
        operations = tuple(_make_operation(stack, job.name, path) for path in paths)
        yield PlannedChange("job", strip_namespace(job.name), "stop" if paths else "none", follow_ups=operations)


def plan_scheduled_job_resumption(state: State, stack: str) -> Iterator[PlannedChange]:
    """Plan to resume the schedules, except those that the stack's files suspend."""
    for job in list_stack_jobs(state, stack):
        if job.spec.schedule is not None:
            operations = (_make_operation(stack, job.name, "resume"),) if job.is_paused else ()
            yield PlannedChange(
                "job", strip_namespace(job.name), "start" if operations else "none", follow_ups=operations
            )


def _make_operation(stack: str, job: str, path: str) -> Operation:
    return Operation("POST", f"/jobs/{strip_namespace(job)}/{path}?namespace={stack}")
