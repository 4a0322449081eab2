"""API routes for CI/CD pipelines, their runs, run logs and push webhooks."""

import hashlib
import hmac
from typing import Annotated
from urllib.parse import urlsplit

import trio
from msgspec import Meta, Struct
from msgspec.structs import asdict, replace

from api.auth.identity import PipelineRunScope
from api.auth.pipeline_run_identity import find_owner_identity, format_take_ownership_hint
from api.deploy_engine.settings.pipeline_variables import (
    add_stack_variables_to_pipeline,
    has_unified_variable_store,
    propose_with_variables,
)
from api.deploy_engine.settings.store import get_git_variables
from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.formats import pull_request_webhooks, push_webhooks
from api.http.errors import (
    AuthenticationFailed,
    Conflict,
    InternalError,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    require_feature_level,
    translate_refusal,
)
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.name_resolution import get_read_permission
from api.resources.resource_type import ReadContext, ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes import permission_granting, previews
from api.seeded_random import RANDOM
from api.views.pipeline import PipelineDetail, PipelineItem, make_pipeline_detail, make_pipeline_item
from api.views.pipeline_run import PipelineRunItem, explain_pipeline_run_status, make_pipeline_run_item
from api.views.struct_fields import extract_struct_fields
from consensus.apply.pipeline import find_by_webhook
from consensus.apply.pipeline_run import explain_run_blocker, runs_of
from consensus.authorization.access import NAMESPACED, VIEW_ENV, Access, RequiredPermission
from consensus.commands import (
    CancelPipelineRun,
    CreatePipeline,
    DeletePipeline,
    PushToPipeline,
    RerunPipeline,
    SetPipelineHook,
    TriggerPipeline,
    UpdatePipeline,
)
from consensus.log.feature_levels import CONFINED_WORKLOADS, DEPLOY_KEYS, ORDERED_PUSHES, OWNERS
from consensus.model.namespace import DEFAULT, Name, Reference, strip_namespace
from consensus.model.ownership import AuthorRights, Person
from consensus.model.pipeline import Pipeline, PipelineSpec, is_valid_git_ref
from consensus.model.pipeline_run import PipelineRun, is_commit_id
from consensus.model.ssh import looks_like_ssh_address
from consensus.outcomes import AnyOutcome, Refusal, RunStarted
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.security.owner_authorization import explain_stopped_delegate
from runtime.container_access import GatewayError, NodeUnreachable
from runtime.pipelines.logs import READ_LOG, LogRequest
from runtime.pipelines.poller import POLL_ONCE, choose_polling_node


class PipelineBody(PipelineSpec, frozen=True, kw_only=True):
    """The request to create or update a CI/CD pipeline.

    Attributes:
        repository_url: the URL of a git repository, such as ``https://github.com/user/repo`` or ``git@host:user/repo``.
        repository_secret: the name of a secret with an access token, ``user:password``, or a private SSH key.
        poll_interval: how often to poll for a new commit or tag, such as ``5m``. By default, there is no polling.
        trigger_config: the events that start a run. By default, every push to the branch does.
        steps: the commands to run in containers, in order. `build_command` and `test_command` are shorthand for a build
            step and a test step.
        cache_config: the directories to cache between runs.
        run_config: the timeout of a run, and the number of runs to retain.
        deployment_config: how to deploy the result. If omitted, nothing is deployed.
        webhook_url: a URL that receives a POST request when a run starts and when it ends.
        webhook_secret: the name of the secret that signs those requests, in the same way as GitHub signs webhooks.
        status_config: reports the status of each built commit to the git server. By default, no status is reported.
        stack_config: if set, the pipeline deploys the stack with the same name from files in the repository.
    """

    name: Reference
    namespace: Name = DEFAULT


class PipelineAnswer(Struct, frozen=True, omit_defaults=True):
    """The response to creating a pipeline. `warnings` explains why the pipeline cannot run yet."""

    id: str
    name: str
    message: str
    warnings: list[str] = []


class TriggerBody(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The optional request body for starting a run. `tag` is the git tag to build instead of the newest commit."""

    tag: Annotated[str, Meta(max_length=255)] = ""


class TriggerAnswer(Struct, frozen=True):
    """The response to triggering a pipeline, with the ID of the new run."""

    pipeline_id: str
    run_id: str
    message: str


class WebhookAnswer(Struct, frozen=True):
    """The push webhook of a pipeline.

    Attributes:
        path: the path of the webhook's URL. Any node serves it.
        secret: the secret to enter in the git server's webhook settings. It is not shown again.
        signing_token: the same secret, in the format of a GitLab signing token.
    """

    path: str
    secret: str
    signing_token: str
    message: str


class PushAnswer(Struct, frozen=True):
    """The response to a webhook delivery. `run_id` identifies the started run, or is null if the event was ignored."""

    run_id: str | None
    message: str


class PipelineLogAnswer(Struct, frozen=True):
    """A chunk of a pipeline run's log. Each line has the form ``step: text``.

    Attributes:
        next_offset: the `offset` to pass to get the next chunk.
        ended: whether the run has ended. If so, a response without lines marks the end of the log.
        message: why the run failed, or what it is waiting for.
        attempt: how many times the run has been assigned to a node. Each attempt starts a new log.
    """

    lines: list[str]
    next_offset: int
    ended: bool
    message: str
    attempt: int


def _make_pipeline_item(context: ReadContext, key: str) -> PipelineItem:
    row = context.state.pipelines[key]
    shows_logs = context.identity.may_read_logs(row.namespace)
    return make_pipeline_item(context.state, row, context.last_pipeline_runs.get(key), shows_logs=shows_logs)


def _make_run_item(reader: Call | ReadContext, run: PipelineRun) -> PipelineRunItem:
    return make_pipeline_run_item(reader.state, run, shows_logs=reader.identity.may_read_logs(run.namespace))


def _make_pipeline_detail(context: ReadContext, key: str) -> PipelineDetail:
    """Return the details of a pipeline.

    Read-only users see only the scheme and host of `webhook_url`, because its path or query often contains a token.
    """
    row = context.state.pipelines[key]
    detail = make_pipeline_detail(
        context.state,
        row,
        context.last_pipeline_runs.get(key),
        shows_logs=context.identity.may_read_logs(row.namespace),
    )
    if not detail.webhook_url or context.identity.get_allowed_namespaces(
        RequiredPermission(Access.OPERATE, "apps:update")
    ).holds(row.namespace):
        return detail
    parts = urlsplit(detail.webhook_url)
    return replace(detail, webhook_url=f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}/…")


PIPELINE = ResourceType(
    name="Pipeline",
    plural="pipelines",
    permission="apps:read",
    table="pipelines",
    item=_make_pipeline_item,
    detail=_make_pipeline_detail,
    listing=ListEndpointSpec("pipelines", PipelineItem),
    type=PipelineDetail,
    as_json=frozenset({"steps", *(name for name in PipelineSpec.__struct_fields__ if name.endswith("_config"))}),
    env_need=VIEW_ENV,
)
PIPELINE_RUN = ResourceType(
    name="PipelineRun",
    plural="pipeline_runs",
    permission="apps:read",
    table="pipeline_runs",
    rank=lambda row: (-row.created_at_s, -row.number),
    item=lambda context, key: _make_run_item(context, context.state.pipeline_runs[key]),
    listing=ListEndpointSpec("runs", PipelineRunItem),
    as_json=frozenset({"tests"}),
)


def _require_run(call: Call) -> PipelineRun:
    pipeline = call.require_row_named_in_path(call.state.pipelines, "id", "pipeline")
    run = call.state.pipeline_runs.get(call.path["run_id"])
    if run is None or run.pipeline != pipeline.name:
        raise NotFound(f"pipeline {strip_namespace(pipeline.name)!r} has no run {call.path['run_id']!r}")
    return run


def _build_pipeline_spec(call: Call, body: PipelineBody, namespace: str) -> PipelineSpec:
    """Validate the request body and convert it to a pipeline spec. Raises InvalidRequest or PermissionDenied."""
    raise_for_problems(body.problems())
    if looks_like_ssh_address(body.repository_url):
        require_feature_level(call.state.feature_level, DEPLOY_KEYS)
    if body.secrets and call.identity.access < Access.VIEW:
        # A user who chooses the git server or the commands could use either to read the secrets.
        call.identity.authorise_in_namespace(get_read_permission("secrets"), namespace)
    return PipelineSpec(**extract_struct_fields(PipelineSpec, body))


def _get_author_permission_level(call: Call) -> AuthorRights:
    if call.author.may_grant_node_access or call.state.feature_level < CONFINED_WORKLOADS:
        return "nodes"
    return "cluster" if call.reach.everywhere else "namespaces"


def _choose_stack_pipeline_owner(call: Call, spec: PipelineSpec) -> Person | None:
    """Return the requesting user as the owner of a stack pipeline, or None if the pipeline deploys no stack.

    This user becomes the owner when the pipeline is created. Below feature level 5, every edit also replaces the owner.
    """
    if spec.stack_config is None:
        return None
    return Person(user_id=call.identity.user_id, key_id=call.identity.key_id or "")


async def create(call: Call) -> Response:
    """Create a pipeline, which builds, tests and deploys an app from a git repository."""
    body = await call.with_resolved_namespace(await call.decode_body(PipelineBody))
    spec = _build_pipeline_spec(call, body, body.namespace)
    if spec.stack_config is not None and strip_namespace(body.name) != body.namespace:
        raise InvalidRequest(
            f"namespace: expected {strip_namespace(body.name)!r}: with stack_config, it is the stack's name"
        )
    if spec.stack_config is not None:
        spec = replace(spec, stack_config=add_stack_variables_to_pipeline(call, body.namespace, spec.stack_config))
    row = Pipeline(
        name=body.name,
        namespace=body.namespace,
        spec=spec,
        author_rights=_get_author_permission_level(call),
        owner=_choose_stack_pipeline_owner(call, spec),
    )
    await _propose_pipeline_write(call, row.namespace, CreatePipeline(row), spec)
    warnings = [reason] if (reason := explain_run_blocker(call.state, body.namespace)) else []
    return Response(PipelineAnswer(body.name, body.name, "Pipeline created successfully", warnings), status=201)


async def _propose_pipeline_write(
    call: Call, namespace: str, command: CreatePipeline | UpdatePipeline, spec: PipelineSpec
) -> None:
    if spec.stack_config is None:
        await call.propose(command)
    else:
        await propose_with_variables(call, namespace, command, spec.stack_config)


async def update(call: Call) -> Response:
    """Replace the settings of a pipeline. Its webhook is unchanged."""
    known = call.require_row_named_in_path(call.state.pipelines, "id", "pipeline")
    body = await call.decode_body(PipelineBody, answer=PipelineDetail)
    if strip_namespace(body.name) != strip_namespace(known.name):
        raise InvalidRequest(f"name: expected {strip_namespace(known.name)!r}, as in the path, got {body.name!r}")
    if call.writes_record and has_unified_variable_store(call):
        await call.propose(_plan_displayed_variables_update(call, known, body))
    else:
        spec = _build_pipeline_spec(call, body, known.namespace)
        _authorise_stack_pipeline_edit(call, known)
        command = UpdatePipeline(
            known.name,
            spec,
            author_rights=_get_author_permission_level(call),
            owner=_choose_stack_pipeline_owner(call, spec),
        )
        await _propose_pipeline_write(call, known.namespace, command, spec)
    warnings = [stop] if (stop := explain_stopped_delegate(call.state, "pipeline", known.name, call.now_s)) else []
    return Response(Message(id=strip_namespace(known.name), message="Pipeline updated successfully", warnings=warnings))


def _plan_displayed_variables_update(call: Call, known: Pipeline, body: PipelineBody) -> UpdatePipeline:
    """Return the command that copies a stack's variables into its pipeline, for display only.

    The same batch stores these variables in the stack's settings.
    """
    if known.spec.stack_config is None or body.stack_config is None:
        raise Conflict(f"pipeline {strip_namespace(known.name)!r} no longer deploys a stack")
    call.require_row_unchanged("pipelines", known.name)
    config = replace(known.spec.stack_config, **asdict(get_git_variables(body.stack_config)))
    spec = replace(known.spec, stack_config=config)
    raise_for_problems(spec.problems())
    return UpdatePipeline(known.name, spec, author_rights=_get_author_permission_level(call), only_variables=True)


def _authorise_stack_pipeline_edit(call: Call, pipeline: Pipeline) -> None:
    """Raise PermissionDenied if the caller lacks a permission of the stack's pipeline in the stack's namespace."""
    if pipeline.spec.stack_config is None or call.state.feature_level < OWNERS:
        return
    try:
        owner = find_owner_identity(call.state, pipeline, call.now_s)
    except AuthenticationFailed:
        return  # Nothing is deployed until somebody adopts the stack.
    scope = PipelineRunScope(id="", attempt=0, pipeline=pipeline.name, namespace=pipeline.namespace)
    for need in call.services.table.needs:
        is_lent = need.resource in NAMESPACED and (
            scope.get_allowed_namespaces(need) & owner.get_allowed_namespaces(need)
        ).holds(pipeline.namespace)
        if is_lent and not call.identity.get_allowed_namespaces(need).holds(pipeline.namespace):
            raise PermissionDenied(
                f"stack {pipeline.namespace!r} is deployed with permission {need.permission} of {owner.username},"
                f" which you lack; {format_take_ownership_hint(call.state, pipeline)}"
            )


async def delete(call: Call) -> Response:
    """Delete a pipeline and its runs. The app that it deployed is kept."""
    name = call.path["id"]
    known = call.state.pipelines.get(name)
    if known is None or known.spec.stack_config is None or call.writes_record:
        await call.propose(DeletePipeline(name))
    else:
        await propose_with_variables(call, known.namespace, DeletePipeline(name), None)
    return Response(Message(id=strip_namespace(name), message="Pipeline deleted successfully"))


async def trigger(call: Call) -> Response:
    """Start a run with the newest commit of the branch, or the highest tag if the pipeline builds tags."""
    name, tag = call.path["id"], (await call.decode_body(TriggerBody)).tag if await call.has_body() else ""
    if tag and not is_valid_git_ref(tag):
        raise InvalidRequest(f"tag: expected the name of a tag, got {tag[:200]!r}")
    return _make_trigger_response(name, await call.propose(TriggerPipeline(name, tag)))


async def rerun(call: Call) -> Response:
    """Start a run with the commit of an earlier run, and the current settings of the pipeline."""
    run = _require_run(call)
    return _make_trigger_response(run.pipeline, await call.propose(RerunPipeline(run.id)))


def _make_trigger_response(pipeline: str, outcome: AnyOutcome) -> Response:
    if not isinstance(outcome, RunStarted):
        raise InternalError(f"unexpected outcome of a trigger: {type(outcome).__name__}")
    return Response(TriggerAnswer(strip_namespace(pipeline), outcome.run_id, "Pipeline triggered successfully"))


async def list_pipeline_runs(call: Call) -> Response:
    """List the runs of a pipeline, newest first."""
    pipeline = call.require_row_named_in_path(call.state.pipelines, "id", "pipeline")
    return await call.paginate(runs_of(call.state, pipeline.name)[::-1], lambda run: _make_run_item(call, run))


async def get_pipeline_run(call: Call) -> Response:
    """Get a run of a pipeline."""
    return Response(_make_run_item(call, _require_run(call)))


async def cancel_pipeline_run(call: Call) -> Response:
    """Cancel a run. A deployment that has already started continues."""
    run = _require_run(call)
    stack = call.state.pipelines[run.pipeline].namespace
    await call.propose(CancelPipelineRun(run.id))
    message = "Run canceled successfully"
    deploy = find_deploy_in_progress(call.state, stack)
    if deploy is not None and deploy.source.run_id == run.id:
        message += f"; its deploy {deploy.number} continues, unless you run `hivemind stack cancel {deploy.stack}`"
    return Response(Message(id=run.id, message=message))


async def get_pipeline_run_log(call: Call) -> Response:
    """Get a chunk of a pipeline run's log. Only the first 16 MiB are stored, on the node that executes the run."""
    run = _require_run(call)
    offset = call.query.integer("offset", least=0) or 0
    ended, message = run.status.ended, explain_pipeline_run_status(call.state, run, shows_logs=True)
    if not run.node_id:
        return Response(PipelineLogAnswer([], 0, ended, message, run.attempt))
    try:
        part = await call.deps.nodes.call(run.node_id, READ_LOG, LogRequest(run.id, offset))
    except NodeUnreachable as error:
        if ended:
            raise
        # The run either continues on that node, or another node will restart it.
        return Response(PipelineLogAnswer([], offset, ended, message or str(error), run.attempt))
    return Response(PipelineLogAnswer(part.lines, part.next_offset, ended, message, run.attempt))


def _derive_webhook_secret(call: Call, hook: str) -> str:
    """Derive the secret of a webhook from a cluster-wide key, so that every node computes the same value."""
    return hmac.new(call.deps.fingerprint_key(), f"pipeline webhook {hook}".encode(), hashlib.sha256).hexdigest()


async def renew_webhook(call: Call) -> Response:
    """Create a push webhook for a pipeline, with a new URL and secret. The previous webhook stops working."""
    permission_granting.require_non_expiring_credentials(call, "a webhook")
    hook = RANDOM.randbytes(16).hex()
    await call.propose(SetPipelineHook(name=call.path["id"], hook=hook))
    message = "Webhook created successfully"
    secret = _derive_webhook_secret(call, hook)
    answer = WebhookAnswer(
        f"/api/cicd/webhooks/{hook}", secret, push_webhooks.format_standard_webhook_secret(secret), message
    )
    return Response(answer, status=201)


async def receive_push(call: Call) -> Response:
    """Receive a webhook from a git server, for a new commit on the pipeline's branch or for a pull request."""
    pipeline = find_by_webhook(call.state, call.path["hook_id"])
    # Reject an unknown webhook with the same error as a bad signature, so that callers cannot discover which webhooks
    # exist. Its body, which may be large, is not read.
    body = b"" if pipeline is None else await call.read_raw_body()
    if pipeline is None or not push_webhooks.is_authentic(
        call.headers, body, _derive_webhook_secret(call, pipeline.hook), call.deps.now_s()
    ):
        raise AuthenticationFailed("the signature of this webhook is missing or wrong")
    if pipeline.spec.stack_config is not None:
        try:
            request = await trio.to_thread.run_sync(pull_request_webhooks.parse_pull_request, call.headers, body)
        except ValueError as error:
            raise InvalidRequest(f"expected the event of a push or a pull request: {error}") from None
        if request is not None:
            return Response(
                PushAnswer(*await previews.handle_pull_request_event(call, pipeline.namespace, request)), status=202
            )
    try:
        # In a thread, because the list of changed files may be long.
        push = await trio.to_thread.run_sync(push_webhooks.parse_push, call.headers, body)
    except ValueError as error:
        raise InvalidRequest(f"expected the event of a push: {error}") from None
    if push is None:
        return Response(PushAnswer(None, "Ignored: no push of a commit or a tag"), status=202)
    reason = await trio.to_thread.run_sync(push.explain_why_no_run_starts, pipeline)
    if reason and await _try_to_defer_unmatched_push(call, pipeline, push):
        return Response(PushAnswer(None, f"Ignored: {reason}"), status=202)
    before = push.before if call.state.feature_level >= ORDERED_PUSHES else None
    command = PushToPipeline(pipeline.name, push_webhooks.get_delivery_id(call.headers), push.commit, before)
    outcome = (await call.deps.proposer.propose(command)).outcome
    if isinstance(outcome, Refusal):
        raise translate_refusal(outcome)
    if not isinstance(outcome, RunStarted):
        return Response(PushAnswer(None, "Ignored: this delivery was received before"), status=202)
    return Response(PushAnswer(outcome.run_id, "Pipeline triggered successfully"), status=202)


async def _try_to_defer_unmatched_push(call: Call, pipeline: Pipeline, push: push_webhooks.Push) -> bool:
    """Return whether a push that matches none of the pipeline's triggers can be ignored for now.

    A force push may have dropped files that the pipeline has built. Finding out requires reading the repository, and
    git servers wait only seconds for a webhook response. So a node is asked to compare the commits afterwards, and
    starts a run if they differ.
    """
    if not (push.may_drop_watched_changes(pipeline) and is_commit_id(pipeline.newest)):
        return True
    node_id = choose_polling_node(call.state, pipeline)
    if not node_id:
        return False
    try:
        await call.deps.nodes.call(node_id, POLL_ONCE, pipeline.name)
    except GatewayError:
        return False
    return True


_PIPELINE = RouteTargetRow("pipelines", "id")
_PATH = "/cicd/pipelines"
_RUN = _PATH + "/{id}/runs/{run_id}"
ROUTES = (
    make_list_route(PIPELINE, _PATH, "pipelines.list_pipelines", "List the pipelines."),
    Route(
        method="POST",
        path=_PATH,
        access=Access.OPERATE,
        permission="apps:create",
        handler=create,
        body=PipelineBody,
        answer=PipelineAnswer,
        status=201,
    ),
    make_detail_route(
        PIPELINE, _PATH + "/{id}", _PIPELINE, "pipelines.get_pipeline", "Get a pipeline with its settings."
    ),
    Route(
        method="PUT",
        path=_PATH + "/{id}",
        access=Access.OPERATE,
        permission="apps:update",
        handler=update,
        body=PipelineBody,
        answer=Message,
        subject=_PIPELINE,
    ),
    Route(
        method="DELETE",
        path=_PATH + "/{id}",
        access=Access.OPERATE,
        permission="apps:delete",
        handler=delete,
        answer=Message,
        subject=_PIPELINE,
    ),
    Route(
        method="POST",
        path=_PATH + "/{id}/trigger",
        access=Access.OPERATE,
        permission="apps:create",
        handler=trigger,
        body=TriggerBody,
        answer=TriggerAnswer,
        subject=_PIPELINE,
    ),
    Route(
        method="POST",
        path=_PATH + "/{id}/webhook",
        access=Access.OPERATE,
        permission="apps:create",
        handler=renew_webhook,
        answer=WebhookAnswer,
        status=201,
        subject=_PIPELINE,
    ),
    Route(
        method="POST",
        path="/cicd/webhooks/{hook_id}",
        access=Access.PUBLIC,
        handler=receive_push,
        body_limit_bytes=push_webhooks.MAX_PAYLOAD_BYTES,
        answer=PushAnswer,
        status=202,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="GET",
        path=_PATH + "/{id}/runs",
        access=Access.VIEW,
        permission="apps:read",
        handler=list_pipeline_runs,
        listing=PIPELINE_RUN.listing,
        owner=_PIPELINE,
    ),
    Route(
        method="GET",
        path=_RUN,
        access=Access.VIEW,
        permission="apps:read",
        handler=get_pipeline_run,
        answer=PipelineRunItem,
        owner=_PIPELINE,
    ),
    Route(
        method="POST",
        path=_RUN + "/cancel",
        access=Access.OPERATE,
        permission="apps:create",
        handler=cancel_pipeline_run,
        answer=Message,
        owner=_PIPELINE,
    ),
    Route(
        method="POST",
        path=_RUN + "/rerun",
        access=Access.OPERATE,
        permission="apps:create",
        handler=rerun,
        answer=TriggerAnswer,
        owner=_PIPELINE,
    ),
    Route(
        method="GET",
        path=_RUN + "/log",
        access=Access.VIEW,
        permission="logs:read",
        handler=get_pipeline_run_log,
        parameters=(Parameter("offset", Kind.INTEGER, "where to continue, from the last response"),),
        answer=PipelineLogAnswer,
        owner=_PIPELINE,
    ),
)
RESOURCE_TYPES = (PIPELINE, PIPELINE_RUN)
