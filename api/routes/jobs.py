"""API routes to create, update, suspend and trigger jobs, and for their runs and logs."""

from collections.abc import Sequence

from msgspec import Struct

from api.containers.app_logs import make_run_log_source
from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import Conflict, InternalError, NotFound
from api.http.responses import Message, RawResponse, Response, StreamedResponse
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.containers import LOG_PARAMETERS, LOG_STREAMS, LogsAnswer, respond_with_logs
from api.specs import image_digest_pinning
from api.specs.engine_warnings import list_engine_warnings
from api.specs.secret_and_config_access import authorise_secret_and_config_use
from api.views.job import (
    JobDetail,
    JobItem,
    RunDetail,
    RunItem,
    make_job_detail,
    make_job_item,
    make_run_detail,
    make_run_item,
)
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import CreateJob, DeleteJob, EndRun, ForgetRuns, SuspendJob, TriggerJob, UpdateJob
from consensus.model.job import Job, JobSpec
from consensus.model.job_run import JobRunStatus, Run
from consensus.model.namespace import strip_namespace
from consensus.outcomes import AnyOutcome, RunStarted


class JobAnswer(Struct, frozen=True, omit_defaults=True):
    """The result of a change to a job.

    Attributes:
        run_id: the run that the change started, if any.
        container_ids: the containers of that run.
        warnings: anything that the change could not do as requested.
    """

    name: str
    run_id: str | None
    container_ids: list[str]
    message: str
    warnings: list[str] = []


def _require_job(call: Call) -> Job:
    return call.require_row_named_in_path(call.state.jobs, "name", "job")


def _require_run(call: Call) -> Run:
    job, run_id = _require_job(call), call.path["run_id"]
    run = call.state.runs.get(run_id)
    if run is None or run.owner != job.name:
        raise NotFound(f"job {job.name!r} has no run {run_id!r}")
    return run


def _make_job_response(name: str, outcome: AnyOutcome, message: str, warnings: Sequence[str] = ()) -> JobAnswer:
    if isinstance(outcome, RunStarted):
        return JobAnswer(strip_namespace(name), outcome.run_id, outcome.task_ids, message, [*warnings])
    return JobAnswer(strip_namespace(name), None, [], message, [*warnings])


JOB = ResourceType(
    name="Job",
    plural="jobs",
    permission="jobs:read",
    table="jobs",
    item=lambda context, key: make_job_item(context.state, context.state.jobs[key]),
    detail=lambda context, key: make_job_detail(context.state, context.state.jobs[key]),
    listing=ListEndpointSpec("jobs", JobItem),
    type=JobDetail,
    env_need=RequiredPermission(Access.OPERATE, "jobs:update"),
    as_json=frozenset({"spec"}),
)
RUN = ResourceType(
    name="Run",
    plural="runs",
    permission="jobs:read",
    table="runs",
    rank=lambda row: (-row.created_at_s,),
    item=lambda context, key: make_run_item(context.state, context.state.runs[key]),
    detail=lambda context, key: make_run_detail(context.state, context.state.runs[key]),
    listing=ListEndpointSpec("runs", RunItem),
    type=RunDetail,
    strings={"job": "job_name"},
    hidden=frozenset({"containers"}),
)


async def create(call: Call) -> Response:
    """Create a job. A job without a schedule runs once, immediately."""
    spec = await call.with_resolved_namespace(await call.decode_body(JobSpec))
    raise_for_problems(spec.problems())
    authorise_secret_and_config_use(call, spec)
    spec = image_digest_pinning.unpin_always_pull_job(call.state, spec)
    pins = await image_digest_pinning.resolve_digests(
        call, image_digest_pinning.list_unresolved_images(spec), spec.namespace
    )
    outcome = await call.propose(CreateJob(pins.pin_spec(spec)))
    warnings = [*pins.warnings, *call.image_warnings, *list_engine_warnings(call, spec)]
    return Response(_make_job_response(spec.name, outcome, "Job created successfully", warnings), status=201)


async def update(call: Call) -> Response:
    """Replace the spec of a job for future runs.

    Without `image_digest`, the tag is resolved to its current digest in the registry.
    """
    name = call.path["name"]
    job = call.state.jobs.get(name)
    before = None if job is None else job.spec
    body = await call.decode_body(JobSpec)
    raise_for_problems(body.problems())
    spec = await call.with_key_of_replaced_object(body, "name", before)
    authorise_secret_and_config_use(call, spec)
    spec = image_digest_pinning.unpin_always_pull_job(call.state, image_digest_pinning.drop_stale_digests(spec, before))
    pins = await image_digest_pinning.resolve_digests(
        call, image_digest_pinning.list_unresolved_images(spec), spec.namespace, before
    )
    outcome = await call.propose(UpdateJob(pins.pin_spec(spec)))
    warnings = [*pins.warnings, *call.image_warnings, *list_engine_warnings(call, spec)]
    return Response(_make_job_response(name, outcome, "Job updated successfully", warnings))


async def delete(call: Call) -> Response:
    """Delete a job, including its runs and their logs."""
    name = call.path["name"]
    await call.propose(DeleteJob(name))
    return Response(Message(name=strip_namespace(name), message="Job deleted successfully"))


async def suspend(call: Call) -> Response:
    """Suspend the schedule of a job."""
    name = call.path["name"]
    outcome = await call.propose(SuspendJob(name, suspended=True))
    return Response(_make_job_response(name, outcome, "Job suspended successfully"))


async def resume(call: Call) -> Response:
    """Resume the schedule of a job."""
    name = call.path["name"]
    outcome = await call.propose(SuspendJob(name, suspended=False))
    return Response(_make_job_response(name, outcome, "Job resumed successfully"))


async def trigger(call: Call) -> Response:
    """Start a run of a job now."""
    name = call.path["name"]
    outcome = await call.propose(TriggerJob(name))
    if not isinstance(outcome, RunStarted):
        raise InternalError(f"unexpected outcome of a trigger: {type(outcome).__name__}")
    return Response(_make_job_response(name, outcome, "Run started successfully"), status=201)


async def list_runs(call: Call) -> Response:
    """List the runs of a job, newest first."""
    state, job = call.state, _require_job(call)
    return await call.paginate(state.list_runs(job.name)[::-1], lambda run: make_run_item(state, run))


async def get_run(call: Call) -> Response:
    """Get a run with its containers."""
    return Response(make_run_detail(call.state, _require_run(call)))


async def stop_run(call: Call) -> Response:
    """Stop a run. Its logs are kept."""
    run = _require_run(call)
    await call.propose(EndRun(run.id, JobRunStatus.STOPPED, f"stopped by {call.identity.username}"))
    return Response(Message(id=run.id, message="Run stopped successfully"))


async def forget_run(call: Call) -> Response:
    """Delete a finished run and its logs."""
    run = _require_run(call)
    if not run.status.finished:
        raise Conflict(f"run {run.id!r} has not finished; stop it first")
    await call.propose(ForgetRuns([run.id]))
    return Response(Message(id=run.id, message="Run deleted successfully"))


async def get_run_logs(call: Call) -> Response | RawResponse | StreamedResponse:
    """Get the logs of all containers of a run."""
    run = _require_run(call)
    return await respond_with_logs(call, make_run_log_source(run), call.state.specs[run.owner, run.revision])


_JOB = RouteTargetRow("jobs", "name")
_RUN = RouteTargetRow("runs", "run_id")


ROUTES = (
    make_list_route(JOB, "/jobs", "jobs.list_jobs", "List the jobs."),
    Route(
        method="POST",
        path="/jobs",
        access=Access.OPERATE,
        permission="jobs:create",
        handler=create,
        body=JobSpec,
        answer=JobAnswer,
        status=201,
    ),
    make_detail_route(JOB, "/jobs/{name}", _JOB, "jobs.get_job", "Get a job with its spec."),
    Route(
        method="PUT",
        path="/jobs/{name}",
        access=Access.OPERATE,
        permission="jobs:update",
        handler=update,
        body=JobSpec,
        answer=JobAnswer,
        subject=_JOB,
    ),
    Route(
        method="DELETE",
        path="/jobs/{name}",
        access=Access.OPERATE,
        permission="jobs:delete",
        handler=delete,
        answer=Message,
        subject=_JOB,
    ),
    Route(
        method="POST",
        path="/jobs/{name}/suspend",
        access=Access.OPERATE,
        permission="jobs:update",
        handler=suspend,
        answer=JobAnswer,
        subject=_JOB,
    ),
    Route(
        method="POST",
        path="/jobs/{name}/resume",
        access=Access.OPERATE,
        permission="jobs:update",
        handler=resume,
        answer=JobAnswer,
        subject=_JOB,
    ),
    Route(
        method="POST",
        path="/jobs/{name}/trigger",
        access=Access.OPERATE,
        permission="jobs:update",
        handler=trigger,
        answer=JobAnswer,
        status=201,
        subject=_JOB,
    ),
    Route(
        method="GET",
        path="/jobs/{name}/runs",
        access=Access.VIEW,
        permission="jobs:read",
        handler=list_runs,
        owner=_JOB,
        listing=ListEndpointSpec("runs", RunItem),
    ),
    Route(
        method="GET",
        path="/jobs/{name}/runs/{run_id}",
        access=Access.VIEW,
        permission="jobs:read",
        handler=get_run,
        answer=RunDetail,
        subject=_RUN,
        owner=_JOB,
    ),
    Route(
        method="POST",
        path="/jobs/{name}/runs/{run_id}/stop",
        access=Access.OPERATE,
        permission="jobs:update",
        handler=stop_run,
        answer=Message,
        subject=_RUN,
        owner=_JOB,
    ),
    Route(
        method="DELETE",
        path="/jobs/{name}/runs/{run_id}",
        access=Access.OPERATE,
        permission="jobs:delete",
        handler=forget_run,
        answer=Message,
        subject=_RUN,
        owner=_JOB,
    ),
    Route(
        method="GET",
        path="/jobs/{name}/runs/{run_id}/logs",
        access=Access.VIEW,
        permission="logs:read",
        handler=get_run_logs,
        owner=_JOB,
        parameters=LOG_PARAMETERS,
        answer=LogsAnswer,
        streams=LOG_STREAMS,
    ),
)
RESOURCE_TYPES = (
    JOB,
    RUN,
)
