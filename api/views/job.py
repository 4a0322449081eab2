"""API views of jobs and their runs."""

from msgspec import Struct

from api.views.automation_owner import find_owner_name
from api.views.container import explain_task_state, format_optional_time, get_display_status
from api.views.struct_fields import extract_struct_fields
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.encoding.timestamp import format_utc
from consensus.model.cron_schedule import describe_schedule, next_due_s
from consensus.model.image import known_digest
from consensus.model.job import Job, JobSpec
from consensus.model.job_run import Run
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from consensus.queries.rollouts.job_dependencies import explain_run_blocker
from consensus.store import secondary_indexes
from consensus.store.state import State


class JobItem(Struct, frozen=True, kw_only=True):
    """A job.

    Attributes:
        schedule_description: the schedule in English, such as ``At 03:00 every day (UTC)``; empty without a schedule.
        next_run_at: the next scheduled run time, or null.
        skipped: the last run that was skipped, and why.
        owner: the user on whose behalf scheduled runs execute, or null.
        message: what the job's new version is waiting for before it can run. Empty if it is not waiting.
    """

    name: str
    namespace: str
    image: str
    image_digest: str | None
    schedule: str | None
    time_zone: str
    concurrency_policy: str
    suspended: bool
    active_runs: int
    last_run_id: str | None
    last_run_status: str | None
    last_run_at: str | None
    next_run_at: str | None
    skipped: str
    created_at: str
    updated_at: str
    owner: str | None = None
    message: str = ""
    schedule_description: str = ""


class JobDetail(JobItem, frozen=True, kw_only=True):
    """A job with its spec.

    Attributes:
        spec: a valid request body for ``PUT /jobs/{name}``.
    """

    spec: JobSpec


class RunItem(Struct, frozen=True, kw_only=True):
    """A run of a job.

    Attributes:
        succeeded: how many containers have succeeded, out of the required number `completions`.
        active: the number of containers that run.
        failures: the number of failed attempts.
        retry_at: when the next attempt after a failed one starts.
    """

    id: str
    job: str
    number: int
    reason: str
    status: str
    message: str
    scheduled_at: str | None
    started_at: str
    finished_at: str | None
    retry_at: str | None
    completions: int
    succeeded: int
    active: int
    failures: int


class RunContainer(Struct, frozen=True, kw_only=True):
    """A container that executes one attempt of a job run.

    Attributes:
        index: the completion index that the container works on, starting at 0.
    """

    id: str
    index: int
    node_id: str | None
    status: str
    message: str
    exit_code: int | None
    started_at: str | None
    finished_at: str | None


class RunDetail(RunItem, frozen=True, kw_only=True):
    """A run of a job with its containers."""

    containers: list[RunContainer]


def list_stack_jobs(state: State, stack: str) -> list[Job]:
    return [state.jobs[key] for key in state.find(secondary_indexes.JOBS_BY_STACK, stack)]


def _next_run_s(job: Job) -> float | None:
    if job.spec.schedule is None or job.spec.suspended:
        return None
    due_s = next_due_s(job.spec.schedule, job.spec.time_zone, job.scheduled_until_s)
    return None if due_s == float("inf") else due_s


def make_job_item(state: State, job: Job) -> JobItem:
    spec, runs = job.spec, state.list_runs(job.name)
    last = runs[-1] if runs else None
    return JobItem(
        name=strip_namespace(job.name),
        namespace=spec.namespace,
        image=spec.image,
        image_digest=known_digest(spec.image, spec.image_digest),
        schedule=spec.schedule,
        schedule_description=describe_schedule(spec.schedule, spec.time_zone) if spec.schedule else "",
        time_zone=spec.time_zone,
        concurrency_policy=spec.concurrency_policy,
        suspended=spec.suspended,
        active_runs=sum(not run.status.finished for run in runs),
        last_run_id=None if last is None else last.id,
        last_run_status=None if last is None else last.status.value,
        last_run_at=None if last is None else format_utc(last.created_at_s),
        next_run_at=format_optional_time(_next_run_s(job)),
        skipped=job.skipped,
        created_at=format_utc(job.created_at_s),
        updated_at=format_utc(job.updated_at_s),
        owner=find_owner_name(state, "job", job.name),
        message=explain_run_blocker(state, job),
    )


def make_job_detail(state: State, job: Job) -> JobDetail:
    item = make_job_item(state, job)
    return JobDetail(**extract_struct_fields(JobItem, item), spec=to_user_facing_spec(state, job.spec))


def make_run_item(state: State, run: Run) -> RunItem:
    waits = not run.status.finished and run.retry_at_s > 0
    active = sum(not task.is_finished_job_attempt for task in state.list_run_tasks(run))
    return RunItem(
        id=run.id,
        job=strip_namespace(run.owner),
        number=run.number,
        reason=run.reason,
        status=run.status.value,
        message=run.message,
        scheduled_at=format_optional_time(run.scheduled_at_s),
        started_at=format_utc(run.created_at_s),
        finished_at=format_optional_time(run.finished_at_s),
        retry_at=format_optional_time(run.retry_at_s) if waits and not active else None,
        completions=run.policy.completions,
        succeeded=len(run.completed),
        active=active,
        failures=run.failures,
    )


def make_run_detail(state: State, run: Run) -> RunDetail:
    item = make_run_item(state, run)
    return RunDetail(
        **extract_struct_fields(RunItem, item),
        containers=[_make_run_container(state, task) for task in state.list_run_tasks(run)],
    )


def _make_run_container(state: State, task: Task) -> RunContainer:
    return RunContainer(
        id=task.id,
        index=task.slot - 1,
        node_id=task.node_id,
        status=get_display_status(state, task),
        message=explain_task_state(state, task),
        exit_code=task.status.exit_code,
        started_at=format_optional_time(task.status.started_at_s),
        finished_at=format_optional_time(task.status.finished_at_s),
    )
