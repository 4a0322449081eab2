"""API routes to deploy, list, get, scale, stop, start, restart and delete apps."""

from collections.abc import Sequence
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from api.deploy_engine.check.second_writers import warn_of_second_writer
from api.deps import PlannedReplica
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.events.feed import EventFilter, list_all_stored_events
from api.http.errors import Conflict, InternalError, PermissionDenied, translate_refusal
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.specs import image_digest_pinning
from api.specs.anonymous_volume_guard import reject_hidden_anonymous_data
from api.specs.anonymous_volume_warnings import warn_of_anonymous_volumes
from api.specs.app_updates import pin_images_to_digests, update
from api.specs.engine_warnings import list_engine_warnings
from api.specs.identical_images import keep_digests_if_identical
from api.specs.local_image_warnings import warn_of_local_images
from api.specs.retained_digests import RunningImageDigests, is_from_catalog
from api.specs.secret_and_config_access import authorise_secret_and_config_use
from api.views.app import AppDetail, AppItem, app_detail, make_app_item
from api.views.stack import find_stack_files_secret
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.commands import CreateDeployment, DeleteApp, DeployApp, RestartApp, ScaleApp, StartApp, StopApp
from consensus.log.feature_levels import ENDING_APPS
from consensus.model.app import App
from consensus.model.app_spec import MAX_REPLICAS, STACK_LABEL, AppSpec
from consensus.model.deployment import Change
from consensus.model.image import known_digest
from consensus.model.namespace import qualify_name, strip_namespace
from consensus.outcomes import Deployed, Refusal, Scaled
from consensus.queries.apps.dependencies import count_replicas_before_stop, is_app_stopped
from consensus.queries.stacks.migrated_data import warn_of_skipped_migrations
from consensus.store.tables import find_namespace


class DeployAnswer(Struct, frozen=True, omit_defaults=True):
    """The result of a deploy.

    Attributes:
        container_ids: the IDs of the first 500 replicas. Any further replicas are created shortly afterwards.
        warnings: anything that the deploy could not do as requested.
        deployment_id: the deployment that updates the app, if the app already existed.
    """

    app_id: str
    container_ids: list[str]
    service_id: str
    message: str
    warnings: list[str] = []
    deployment_id: str = ""


class DryRunAnswer(Struct, frozen=True, omit_defaults=True):
    """The predicted outcome of a deploy.

    Attributes:
        preempted: the containers that would be stopped to free capacity, and queued again.
        image_digest: the digest that all replicas would run.
    """

    app_id: str
    placements: list[PlannedReplica]
    preempted: list[str]
    message: str
    image_digest: str | None = None
    warnings: list[str] = []


class ScaleBody(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    replicas: Annotated[int, Meta(ge=0, le=MAX_REPLICAS)]


class ScaleAnswer(Struct, frozen=True, omit_defaults=True):
    """The result of scaling an app.

    Attributes:
        warnings: effects of the change that the user may not have intended.
    """

    name: str
    previous_replicas: int
    new_replicas: int
    message: str
    warnings: list[str] = []


class NameBody(Struct, frozen=True, forbid_unknown_fields=True):
    name: str


APP = ResourceType(
    name="App",
    plural="apps",
    permission="apps:read",
    table="apps",
    item=lambda context, key: make_app_item(context.state, context.state.apps[key]),
    detail=lambda context, key: app_detail(
        context.state, context.state.apps[key], context.now_s, context.deploy_watch_s
    ),
    listing=ListEndpointSpec("apps", AppItem),
    type=AppDetail,
    env_need=VIEW_ENV,
    strings={"service": "service_name"},
    hidden=frozenset({"containers"}),
)


async def deploy(call: Call) -> Response:
    """Deploy a new app or, with `update`, update an existing one."""
    spec = await call.with_resolved_namespace(await call.decode_body(AppSpec))
    await call.raise_for_body_problems(spec.problems())
    updates = call.query.boolean(_UPDATE.name)
    current = _find_app_to_update(call, spec) if updates else None
    if call.query.boolean(_DRY_RUN.name):
        spec, warnings = await _prepare_spec(call, spec, current)
        return await _dry_run_deploy(call, spec, warnings, updates=updates)
    answer = await (_create_app(call, spec) if current is None else _update_app(call, spec, current))
    return Response(answer, status=201)


def _find_app_to_update(call: Call, spec: AppSpec) -> App | None:
    """Return the app that `spec` names, if the user can see it. A concurrent creation makes the request start over."""
    if not call.reach.holds(spec.namespace):
        return None
    name = call.resolve_name_to_row_key("apps", qualify_name(spec.namespace, spec.name))
    if (app := call.state.apps.get(name)) is None:
        call.require_named_row_unchanged("apps", spec.namespace, spec.name)
    return app


async def _prepare_spec(call: Call, spec: AppSpec, current: App | None) -> tuple[AppSpec, list[str]]:
    """Authorise the spec's secrets and config files. Return it with its images pinned, and the warnings about it."""
    authorise_secret_and_config_use(call, spec)
    if current is None:
        pins = await image_digest_pinning.resolve_digests(
            call, image_digest_pinning.list_unresolved_images(spec), spec.namespace
        )
        spec = pins.pin_spec(spec)
    else:
        spec, pins = await pin_images_to_digests(call, spec, current.spec)
    warnings = [*pins.warnings, *list_engine_warnings(call, spec)]
    warnings += await warn_of_anonymous_volumes(call, call.state, [spec])
    warnings += await warn_of_local_images(call, [spec])
    if call.reach.holds(spec.namespace):
        warnings += warn_of_second_writer(call.state, spec)
    return spec, warnings


async def _update_app(call: Call, spec: AppSpec, current: App) -> DeployAnswer:
    call.identity.authorise_in_namespace(_UPDATE_PERMISSION, spec.namespace)
    done = await update(call, current.name, spec, current.spec)
    message, service = "Application update started", strip_namespace(current.service_name)
    return DeployAnswer(strip_namespace(current.name), [], service, message, done.warnings, done.deployment_id)


async def _create_app(call: Call, spec: AppSpec) -> DeployAnswer:
    spec, warnings = await _prepare_spec(call, spec, None)
    outcome = await call.propose(DeployApp(spec=spec))
    if not isinstance(outcome, Deployed):
        raise InternalError(f"unexpected outcome of a deploy: {type(outcome).__name__}")
    message, warnings = "Application deployed successfully", [*warnings, *call.image_warnings]
    return DeployAnswer(
        strip_namespace(outcome.name), outcome.task_ids, strip_namespace(outcome.service), message, warnings
    )


async def _dry_run_deploy(call: Call, spec: AppSpec, warnings: list[str], *, updates: bool) -> Response:
    call.require_permission_in_namespace(spec.namespace)
    before = (
        call.state.apps.get(call.resolve_name_to_row_key("apps", qualify_name(spec.namespace, spec.name)))
        if updates
        else None
    )
    if before is None:
        await call.perform_dry_run(DeployApp(spec))
    else:
        call.identity.authorise_in_namespace(_UPDATE_PERMISSION, spec.namespace)
        await reject_hidden_anonymous_data(call, before.name, spec)
        change = Change(spec=replace(spec, name=before.name))
        await call.perform_dry_run(CreateDeployment(app=before.name, change=change, execute=True))
    plan = call.deps.plan_deploy
    planned = await plan(spec, call.reach.namespaces, updates)
    if isinstance(planned, Refusal):
        raise translate_refusal(planned)
    warnings = [*warnings, *call.image_warnings]
    # Preempted containers may be in namespaces that the client must not see.
    preempted = [i for i in planned.preempted if call.reach.holds(find_namespace(call.state, "tasks", i))]
    placed = sum(one.node_id is not None for one in planned.placements)
    message = f"{placed} of {len(planned.placements)} replicas would be placed"
    if planned.preempted:
        message += " at once; containers of lower priority would be preempted for the others"
    digest = known_digest(spec.image, spec.image_digest)
    return Response(DryRunAnswer(spec.name, planned.placements, preempted, message, digest, warnings))


async def scale(call: Call) -> Response:
    """Change the number of replicas of an app."""
    body = await call.decode_body(ScaleBody)
    name = call.resolve_name_to_row_key("apps", body.name)
    if (app := call.state.apps.get(name)) is not None and body.replicas < app.spec.replicas:
        name = call.resolve_name_to_row_key("apps", body.name, is_destructive=True)
    return await _propose_replica_change(
        call, ScaleApp(name=name, replicas=body.replicas), "Application scaled successfully"
    )


async def stop_app(call: Call) -> Response:
    """Stop an app's containers.

    The app keeps its settings, and remembers its replica count for the next start.
    """
    name = call.path["app_name"]
    call.has_dump = call.query.boolean(_HAVE_DUMP.name)
    command = StopApp(name) if call.state.feature_level >= ENDING_APPS else ScaleApp(name, replicas=0)
    return await _propose_replica_change(call, command, "Application stopped successfully")


async def start_app(call: Call) -> Response:
    """Start a stopped app with its previous replica count, or replace replicas that have exited or failed."""
    app = call.require_row_named_in_path(call.state.apps, "app_name", "app")
    replicas = app.spec.replicas
    if is_app_stopped(call.state, app):
        replicas = count_replicas_before_stop(call.state, app) or await _infer_replica_count_before_stop(call, app)
    is_known = call.state.feature_level >= ENDING_APPS
    command = StartApp(app.name, max(1, replicas)) if is_known else ScaleApp(app.name, replicas)
    warnings = list(warn_of_skipped_migrations(call.state, [app.name], call.deps.secret_values.open))
    return await _propose_replica_change(call, command, "Application started successfully", warnings)


async def _infer_replica_count_before_stop(call: Call, app: App) -> int:
    """Work out an app's replica count from before it was stopped, if an earlier version did not record it."""
    wanted = EventFilter.from_query_parameters(
        call.state, call.reach, ["app_scaled"], [f"app/{app.spec.namespace}/{strip_namespace(app.name)}"]
    )
    events = await list_all_stored_events(call.deps.replica, wanted, since=None)
    numbers = [int(event.data["previous_replicas"]) for event in reversed(events) if event.type == "app_scaled"]
    # Old events are pruned, so fall back to the deployed revision.
    return next(filter(None, numbers), call.state.specs[app.name, app.revision].replicas or 1)


async def _propose_replica_change(
    call: Call, command: ScaleApp | StopApp | StartApp, message: str, warnings: Sequence[str] = ()
) -> Response:
    name = command.name
    outcome = await call.propose(command, about=("apps", name))
    if not isinstance(outcome, Scaled):
        raise InternalError(f"unexpected outcome of a scale: {type(outcome).__name__}")
    return Response(
        ScaleAnswer(strip_namespace(name), outcome.previous_replicas, outcome.new_replicas, message, list(warnings))
    )


async def restart(call: Call) -> Response:
    """Restart an app by replacing its replicas one at a time.

    With `pull_policy: always`, the new replicas get the tag's newest image, unless the app is a service of a compose
    file.
    """
    body = await call.decode_body(NameBody)
    name = call.resolve_name_to_row_key("apps", body.name)
    if not await _deploy_if_image_tag_moved(call, name):
        await call.propose(RestartApp(name=name), about=("apps", name))
    warnings = list(warn_of_skipped_migrations(call.state, [name], call.deps.secret_values.open))
    return Response(
        Message(name=strip_namespace(name), message="Application restarted successfully", warnings=warnings)
    )


async def _deploy_if_image_tag_moved(call: Call, name: str) -> bool:
    """Start a deployment if the app's image tag has moved, and return whether one was started.

    This matches what `kubectl rollout restart` does after a tag has moved.
    """
    app = call.state.apps.get(name)
    if app is None or app.spec.pull_policy != "always" or not app.spec.image_digest or call.depth:
        return False
    spec, namespace = replace(app.spec, image_digest=""), app.spec.namespace
    is_of_compose = STACK_LABEL in spec.labels and find_stack_files_secret(call.state, namespace) is not None
    if (
        is_of_compose
        or is_from_catalog(call.state, spec)
        or not call.identity.get_allowed_namespaces(_UPDATE_PERMISSION).holds(namespace)
    ):
        return False
    pins = await image_digest_pinning.re_resolve_image_tags(call, [spec], namespace, is_for_all=False)
    running = RunningImageDigests(call.state, [app.spec])
    spec = await keep_digests_if_identical(call, spec, running.pin_to_resolved(spec, pins.resolved), app.spec)
    call.warnings += [*pins.warnings, *running.warnings]
    if spec.image_digest in ("", app.spec.image_digest):
        return False
    change = Change(image=spec.image, image_digest=spec.image_digest, image_architectures=spec.image_architectures)
    try:
        await call.propose(CreateDeployment(name, change, execute=True), about=("apps", name))
    except (Conflict, PermissionDenied) as refusal:
        call.warnings.append(f"{spec.image} has a newer image, which the app does not get: {refusal.message}")
        return False
    return True


async def delete_app(call: Call) -> Response:
    """Delete an app and its containers."""
    name = call.path["app_name"]
    await call.propose(DeleteApp(name=name, discards_files=bool(call.query.boolean("discard_files"))))
    return Response(Message(name=strip_namespace(name), message="Application deleted successfully"))


_APP = RouteTargetRow("apps", "app_name")
_DRY_RUN = Parameter("dry_run", Kind.BOOLEAN, "return the planned placement of each replica without deploying")
_UPDATE = Parameter("update", Kind.BOOLEAN, "update the app if it exists, as `PUT /apps/{app_name}` does")
_DISCARD_FILES = Parameter(
    "discard_files", Kind.BOOLEAN, "do not save the files that a generated PHP site has written outside its volumes"
)
_HAVE_DUMP = Parameter(
    "have_dump", Kind.BOOLEAN, "also stop a database that writes outside its volume, which deletes that data"
)
_UPDATE_PERMISSION = RequiredPermission(Access.OPERATE, "apps:update")
ROUTES = (
    Route(
        method="POST",
        path="/deploy",
        access=Access.OPERATE,
        permission="apps:create",
        handler=deploy,
        parameters=(_DRY_RUN, _UPDATE),
        body=AppSpec,
        answer=DeployAnswer,
        status=201,
        other_answers=((200, DryRunAnswer),),
    ),
    make_list_route(APP, "/apps", "apps.list_apps", "List the apps.", of_state=True),
    make_detail_route(
        APP, "/apps/{app_name}", _APP, "apps.get_app", "Get an app with its settings and containers.", of_state=True
    ),
    Route(
        method="DELETE",
        path="/apps/{app_name}",
        access=Access.OPERATE,
        permission="apps:delete",
        handler=delete_app,
        parameters=(_DISCARD_FILES,),
        answer=Message,
        subject=_APP,
    ),
    Route(
        method="POST",
        path="/scale",
        access=Access.OPERATE,
        permission="apps:update",
        handler=scale,
        body=ScaleBody,
        answer=ScaleAnswer,
    ),
    *(
        Route(
            method="POST",
            path=f"/apps/{{app_name}}/{verb}",
            access=Access.OPERATE,
            permission="apps:update",
            handler=handler,
            parameters=parameters,
            answer=ScaleAnswer,
            subject=_APP,
        )
        for verb, handler, parameters in (("stop", stop_app, (_HAVE_DUMP,)), ("start", start_app, ()))
    ),
    Route(
        method="POST",
        path="/restart",
        access=Access.OPERATE,
        permission="apps:update",
        handler=restart,
        body=NameBody,
        answer=Message,
    ),
)
RESOURCE_TYPES = (APP,)
