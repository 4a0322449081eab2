"""Updates an app to a new spec: pins its images, and starts a deployment with the app's update strategy."""

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.dispatch.call import Call
from api.http import body as bodies
from api.http.errors import InternalError
from api.specs import image_digest_pinning
from api.specs.anonymous_volume_guard import reject_hidden_anonymous_data
from api.specs.anonymous_volume_warnings import warn_of_anonymous_volumes, warn_of_forced_rolling_update
from api.specs.engine_warnings import list_engine_warnings
from api.specs.identical_images import keep_digests_if_identical
from api.specs.image_digest_pinning import ResolvedDigests
from api.specs.local_image_warnings import warn_of_local_images
from api.specs.retained_digests import RunningImageDigests, changes_only_routes, is_from_catalog
from api.specs.secret_and_config_access import authorise_secret_and_config_use
from consensus.commands import CreateDeployment
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.deployment import Change
from consensus.model.namespace import strip_namespace
from consensus.model.update_strategy import Strategy
from consensus.outcomes import Recorded
from consensus.queries.volumes.single_writer_rule import warn_of_violated_update_limit


class AppUpdateResult(Struct, frozen=True):
    """The result of updating an app. `warnings` lists what could not be done as requested."""

    deployment_id: str
    warnings: list[str]


class _GivenReplicas(Struct, frozen=True):
    """The optional `replicas` field of a request body."""

    replicas: Any = None


async def pin_images_to_digests(
    call: Call, spec: AppSpec, before: AppSpec | None, *, pulls: bool = False
) -> tuple[AppSpec, ResolvedDigests]:
    """Resolve the images of `spec` to digests. Return the pinned spec, and the digests for its hooks.

    `pulls` says whether the user asked to pull new images.
    """
    state, spec = call.state, image_digest_pinning.drop_stale_digests(spec, before)
    running, kept, warnings = RunningImageDigests(state, [] if before is None else [before]), {}, []
    if before is not None and not pulls:
        if STACK_LABEL in before.labels and changes_only_routes(state, before, spec):
            kept = running.find_digests(spec)
        elif is_from_catalog(state, before):
            kept, advice = (
                running.find_digests(spec),
                f"`hivemind catalog upgrade {before.namespace}` gets newer images",
            )
            warnings = [f"{tag} keeps its running digest; {advice}" for tag in kept if kept[tag].digest]
    tags = [tag for tag in image_digest_pinning.list_unresolved_images(spec, spec.update_strategy) if tag not in kept]
    pins = await image_digest_pinning.resolve_digests(call, tags, spec.namespace, before)
    pinned = running.pin_to_resolved(spec, pins.resolved | kept, retries=pulls)
    spec = pinned if before is None else await keep_digests_if_identical(call, spec, pinned, before)
    return spec, image_digest_pinning.merge_in_spec_digests(
        ResolvedDigests(pins.resolved, [*pins.warnings, *warnings, *running.warnings]), spec
    )


async def update(
    call: Call, name: str, spec: AppSpec, before: AppSpec | None, *, pulls: bool = False
) -> AppUpdateResult:
    """Replace the spec of the app with the key `name`. Raises ApiError."""
    authorise_secret_and_config_use(call, spec)
    await reject_hidden_anonymous_data(call, name, spec)
    spec, pins = await pin_images_to_digests(call, replace(spec, name=name), before, pulls=pulls)
    strategy = pins.pin_strategy_images(None, spec.update_strategy)
    command = CreateDeployment(app=name, change=Change(spec=spec), strategy=strategy, execute=True)
    state = call.state
    recorded = await propose_deployment(call, command)
    warnings = list_update_warnings(call, recorded, pins, spec.update_strategy)
    warnings += [*list_engine_warnings(call, spec), *await warn_of_anonymous_volumes(call, state, [spec])]
    warnings += await warn_of_local_images(call, [spec])
    warnings += await _warn_of_omitted_replicas(call, spec, before)
    return AppUpdateResult(recorded.deployment_id, warnings)


async def _warn_of_omitted_replicas(call: Call, spec: AppSpec, before: AppSpec | None) -> list[str]:
    # The operations of a stack deploy omit all defaults, also those that the files state.
    is_of_stack_deploy = call.depth > 0 and STACK_LABEL in spec.labels
    if before is None or before.replicas == spec.replicas or before.is_global or spec.is_global or is_of_stack_deploy:
        return []
    if bodies.decode(await call.read_raw_body(), _GivenReplicas).replicas is not None:
        return []
    return [
        f"replicas: omitted, so {strip_namespace(spec.name)} is scaled from {before.replicas} to the default of"
        f" {spec.replicas}; to keep the number, give `replicas: {before.replicas}`"
    ]


async def propose_deployment(call: Call, command: CreateDeployment) -> Recorded:
    outcome = await call.propose(command)
    if not isinstance(outcome, Recorded):
        raise InternalError(f"unexpected outcome of a deployment: {type(outcome).__name__}")
    return outcome


def list_update_warnings(
    call: Call, recorded: Recorded, pins: ResolvedDigests, requested: Strategy | None = None
) -> list[str]:
    """Return warnings about unresolved images, and about parts of the `requested` strategy that cannot be met."""
    deployment, app = call.state.deployments.get(recorded.deployment_id), call.state.apps.get(recorded.app)
    broken = (
        "" if deployment is None or app is None else warn_of_violated_update_limit(call.state, app, deployment.strategy)
    )
    replaced = (
        []
        if deployment is None
        else warn_of_forced_rolling_update(call.state, requested or deployment.strategy, deployment)
    )
    return [*pins.warnings, *call.image_warnings, *([broken] if broken else []), *replaced]
