"""API routes for deployments, which roll out changes to apps, and for app updates, history and rollbacks."""

from collections.abc import Iterator
from typing import Annotated, Any

from msgspec import Meta, Struct
from msgspec.structs import replace

from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import InvalidRequest, NotFound
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.apps import APP
from api.specs import image_digest_pinning
from api.specs.app_updates import list_update_warnings, propose_deployment, update
from api.specs.identical_images import keep_digests_if_identical
from api.specs.secret_and_config_access import authorise_secret_and_config_use
from api.views.deployment import (
    DeploymentDetail,
    DeploymentItem,
    DeploymentProgress,
    RevisionItem,
    make_deployment_detail,
    make_deployment_item,
    make_deployment_progress,
    make_revision_item,
)
from api.views.struct_fields import extract_struct_fields
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.authorization.access import VIEW_ENV, Access
from consensus.commands import (
    AnyCommand,
    CreateDeployment,
    DismissDeployment,
    ExecuteDeployment,
    PromoteDeployment,
    RollbackDeployment,
)
from consensus.model.app import App, Revision
from consensus.model.app_spec import MAX_REPLICAS, AppSpec
from consensus.model.deployment import Change, Deployment
from consensus.model.image import Architectures, Digest, digest_problems, image_fields, lacks_digest, with_digest
from consensus.model.image_and_env_validation import env_problems, image_problems
from consensus.model.image_pin import list_unpinned_strategy_images
from consensus.model.namespace import DEFAULT, strip_namespace
from consensus.model.update_strategy import (
    AB_TEST_IN_SPEC_MESSAGE,
    ABTesting,
    BaseStrategy,
    BlueGreen,
    RollingUpdate,
    Strategy,
)
from consensus.store import secondary_indexes


class DeploymentBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A change to an app. Omitted fields keep the app's current values.

    An app keeps its newest 20 deployments that have not been executed yet. Older ones are abandoned.

    Attributes:
        resolve_image: whether to resolve `image` to its current digest in the registry. Defaults to the app's setting.
        environment: variables to merge into the app's environment.
        labels: labels to merge into the app's labels.
    """

    app_name: str
    image: Annotated[str, Meta(min_length=1, max_length=512)] | None = None
    image_digest: Digest = ""
    image_architectures: Architectures = []
    resolve_image: bool | None = None
    replicas: Annotated[int, Meta(ge=0, le=MAX_REPLICAS)] | None = None
    strategy: Strategy | None = None
    environment: dict[str, str] | None = None
    labels: dict[str, str] | None = None

    def problems(self) -> Iterator[tuple[str, str]]:
        if self.strategy is not None:
            yield from ((f"strategy.{name}", expected) for name, expected in self.strategy.problems())
        if self.image is not None:
            yield from image_problems("image", self.image)
        yield from digest_problems(self)
        yield from env_problems("environment", self.environment or {})


class PromoteBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to promote a deployment. `variant` names the winner of an A/B test."""

    variant: str | None = None


class RevertBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to roll back an app. `to` is a revision number from its history, and defaults to the previous one."""

    to: Annotated[int, Meta(ge=1)] | None = None
    strategy: Strategy | None = None


class DeploymentAnswer(Struct, frozen=True, omit_defaults=True):
    """The result of creating a deployment.

    Attributes:
        warnings: anything that the deployment cannot do as requested.
    """

    id: str
    app_name: str
    message: str
    warnings: list[str] = []


class UpdateAnswer(Struct, frozen=True, omit_defaults=True):
    """The result of starting an app update, with the ID of the deployment that performs it.

    Attributes:
        warnings: anything that the update cannot do as requested.
    """

    name: str
    deployment_id: str
    message: str
    warnings: list[str] = []


def _require_deployment(call: Call) -> Deployment:
    return call.require_row_named_in_path(call.state.deployments, "id", "deployment")


def _require_app(call: Call) -> App:
    return call.require_row_named_in_path(call.state.apps, "app_name", "app")


DEPLOYMENT = ResourceType(
    name="Deployment",
    plural="deployments",
    permission="deployments:read",
    table="deployments",
    rank=lambda row: (-row.created_at_s,),
    # The index omits the deployments of an earlier app with the same name.
    finders={"app_name": lambda state, name: state.find(secondary_indexes.DEPLOYMENTS_BY_APP_NAME, name)},
    item=lambda context, key: make_deployment_item(context.state, context.state.deployments[key], context.now_s),
    detail=lambda context, key: make_deployment_detail(
        context.state,
        row := context.state.deployments[key],
        context.now_s,
        shows_logs=context.identity.may_read_logs(row.namespace),
    ),
    listing=ListEndpointSpec("deployments", DeploymentItem),
    type=DeploymentDetail,
    env_need=VIEW_ENV,
)


async def create(call: Call) -> Response:
    """Create a deployment of an app without starting it. Omitted fields keep the app's current values."""
    body = await call.decode_body(DeploymentBody)
    raise_for_problems(body.problems())
    name = call.resolve_name_to_row_key("apps", body.app_name)
    app = call.state.apps.get(name)
    before = None if app is None else app.spec
    if before is not None:
        authorise_secret_and_config_use(call, before)
    default = None if before is None else before.update_strategy
    resolves = before is None or before.resolve_image if body.resolve_image is None else body.resolve_image
    own = [body.image] if body.image is not None and lacks_digest(body) else []
    images = [*own, *list_unpinned_strategy_images(body.strategy or default)] if resolves else []
    pins = await image_digest_pinning.resolve_digests(
        call, images, DEFAULT if before is None else before.namespace, before
    )
    if before is not None and before.image in own and before.image in pins.resolved:
        requested = replace(to_user_facing_spec(call.state, before), image_digest="", resolve_image=True)
        requested = replace(requested, env=requested.env | (body.environment or {}))
        pins = image_digest_pinning.merge_in_spec_digests(
            pins, await keep_digests_if_identical(call, requested, pins.pin_spec(requested), before)
        )
    change = Change(
        **image_fields(with_digest(body, pins.resolved)),
        replicas=body.replicas,
        environment=body.environment,
        labels=body.labels,
    )
    if before is not None and body.image is None and not isinstance(body.strategy, ABTesting):
        pins = image_digest_pinning.merge_in_spec_digests(pins, before)
    strategy = pins.pin_strategy_images(body.strategy, default)
    recorded = await propose_deployment(call, CreateDeployment(app=name, change=change, strategy=strategy))
    warnings = list_update_warnings(call, recorded, pins)
    answer = DeploymentAnswer(
        recorded.deployment_id, strip_namespace(recorded.app), "Deployment created successfully", warnings
    )
    return Response(answer, status=201)


async def get_status(call: Call) -> Response:
    """Get the progress of a deployment."""
    row = _require_deployment(call)
    shows_logs = call.identity.may_read_logs(row.namespace)
    return Response(make_deployment_progress(call.state, row, call.now_s, shows_logs=shows_logs))


async def _propose_and_respond(call: Call, command: AnyCommand, message: str) -> Response:
    await call.propose(command)
    return Response(Message(id=call.path["id"], message=message))


async def execute(call: Call) -> Response:
    """Start a deployment."""
    return await _propose_and_respond(call, ExecuteDeployment(call.path["id"]), "Deployment execution started")


async def rollback(call: Call) -> Response:
    """Roll back a deployment."""
    return await _propose_and_respond(
        call, RollbackDeployment(_require_deployment(call).id), "Deployment rollback started"
    )


async def dismiss(call: Call) -> Response:
    """Dismiss the failure of a deployment.

    This resolves the alert `rollout-failed`. The app is unchanged.
    """
    return await _propose_and_respond(call, DismissDeployment(_require_deployment(call).id), "Deployment dismissed")


async def promote(call: Call) -> Response:
    """Promote a deployment that is waiting for promotion.

    An A/B test requires the name of the winning `variant`.
    """
    body = await call.decode_body(PromoteBody) if await call.has_body() else PromoteBody()
    return await _propose_and_respond(call, PromoteDeployment(call.path["id"], body.variant), "Deployment promoted")


async def update_app(call: Call) -> Response:
    """Replace an app's spec. The change is rolled out according to its `update_strategy`.

    Omitted fields get their defaults. So without `replicas`, the app is scaled to one replica, with a warning.

    Without `image_digest`, the tag is resolved to its current digest in the registry. The running digest is kept in
    three cases: the app comes from the catalogue, only the routes of a stack's service change, or the new digest was
    rolled back before. See `pull` to override this.
    """
    name = call.path["app_name"]
    app = call.state.apps.get(name)
    before = None if app is None else app.spec
    body = await call.decode_body(AppSpec)
    await call.raise_for_body_problems(body.problems())
    spec = await call.with_key_of_replaced_object(body, "app_name", before)
    done = await update(call, name, spec, before, pulls=bool(call.query.boolean("pull")))
    return Response(
        UpdateAnswer(strip_namespace(name), done.deployment_id, "Application update started", done.warnings)
    )


async def history(call: Call) -> Response:
    """List the revisions of an app, newest first."""
    context, app = call.read_context, _require_app(call)
    return await call.paginate(
        app.history[::-1],
        lambda entry: APP.hide_env_values(context, app.name, make_revision_item(context.state, app, entry)),
    )


async def revert(call: Call) -> Response:
    """Roll back an app to a revision in its history, by default the previous one."""
    app = _require_app(call)
    call.require_row_unchanged("apps", app.name)
    body = await call.decode_body(RevertBody) if await call.has_body() else RevertBody()
    if body.strategy is not None:
        raise_for_problems((f"strategy.{name}", expected) for name, expected in body.strategy.problems())
    if isinstance(body.strategy, ABTesting):
        raise InvalidRequest(f"strategy: expected another than ab-testing: {AB_TEST_IN_SPEC_MESSAGE}")
    number = body.to if body.to is not None else app.history[-1].number - 1
    entry = next((entry for entry in app.history if entry.number == number), None)
    if entry is None and body.to is None and len(app.history) < 2:
        raise NotFound(f"app {app.name!r} has no earlier revision")
    if entry is None:
        known = ", ".join(str(entry.number) for entry in app.history)
        raise NotFound(f"app {app.name!r} has no revision {number}; there are: {known}")
    stored = call.state.specs[app.name, entry.revision]
    # This also restores the secret and config versions of that revision.
    spec = to_user_facing_spec(call.state, replace(stored, replicas=app.spec.replicas), pins=True)
    if body.strategy is not None:
        # The strategy's hooks may run other images, with the settings of either revision.
        authorise_secret_and_config_use(call, app.spec)
        authorise_secret_and_config_use(call, stored)
    strategy = body.strategy or _choose_rollback_strategy(app, entry)
    images = list_unpinned_strategy_images(strategy) if app.spec.resolve_image else []
    pins = image_digest_pinning.merge_in_spec_digests(
        await image_digest_pinning.resolve_digests(call, images, spec.namespace), spec
    )
    command = CreateDeployment(
        app=app.name, change=Change(spec=spec), strategy=pins.pin_strategy_images(strategy), execute=True
    )
    with call.allow_old_copies():
        recorded = await propose_deployment(call, command)
    message, warnings = f"Rollback to revision {number} started", list_update_warnings(call, recorded, pins, strategy)
    return Response(UpdateAnswer(strip_namespace(app.name), recorded.deployment_id, message, warnings))


def _choose_rollback_strategy(app: App, entry: Revision) -> Strategy:
    """Return the strategy for a rollback to `entry`: the app's own, or blue-green if its replicas are on standby."""
    own = app.spec.update_strategy or RollingUpdate()
    if app.standby is None or app.standby.revision != entry.revision or isinstance(own, BlueGreen):
        return own
    return BlueGreen(**extract_struct_fields(BaseStrategy, own))


_APP = RouteTargetRow("apps", "app_name")
_DEPLOYMENT = RouteTargetRow("deployments", "id")


def _make_deployment_action_route(name: str, handler: Any, body: Any = None) -> Route[Call]:
    return Route(
        method="POST",
        path=f"/deployments/{{id}}/{name}",
        access=Access.OPERATE,
        permission="deployments:update",
        handler=handler,
        body=body,
        answer=Message,
        subject=_DEPLOYMENT,
    )


ROUTES = (
    make_list_route(DEPLOYMENT, "/deployments", "deployments.list_deployments", "List the deployments, newest first."),
    Route(
        method="POST",
        path="/deployments",
        access=Access.OPERATE,
        permission="deployments:create",
        handler=create,
        body=DeploymentBody,
        answer=DeploymentAnswer,
        status=201,
    ),
    make_detail_route(
        DEPLOYMENT,
        "/deployments/{id}",
        _DEPLOYMENT,
        "deployments.get_deployment",
        "Get a deployment with its strategy, hooks and failed replicas.",
    ),
    Route(
        method="GET",
        path="/deployments/{id}/status",
        access=Access.VIEW,
        permission="deployments:read",
        handler=get_status,
        owner=_DEPLOYMENT,
        answer=DeploymentProgress,
    ),
    _make_deployment_action_route("execute", execute),
    _make_deployment_action_route("rollback", rollback),
    _make_deployment_action_route("dismiss", dismiss),
    _make_deployment_action_route("promote", promote, PromoteBody),
    Route(
        method="PUT",
        path="/apps/{app_name}",
        access=Access.OPERATE,
        permission="apps:update",
        handler=update_app,
        parameters=(Parameter("pull", Kind.BOOLEAN, "resolve tags without `image_digest` in all cases"),),
        body=AppSpec,
        answer=UpdateAnswer,
        subject=_APP,
    ),
    Route(
        method="GET",
        path="/apps/{app_name}/history",
        access=Access.VIEW,
        permission="apps:read",
        handler=history,
        owner=_APP,
        listing=ListEndpointSpec("revisions", RevisionItem),
    ),
    Route(
        method="POST",
        path="/apps/{app_name}/rollback",
        access=Access.OPERATE,
        permission="apps:update",
        handler=revert,
        body=RevertBody,
        answer=UpdateAnswer,
        subject=_APP,
    ),
)
RESOURCE_TYPES = (DEPLOYMENT,)
