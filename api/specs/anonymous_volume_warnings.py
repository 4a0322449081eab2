"""Warnings about data in anonymous volumes, which does not survive the loss of its node."""

from collections.abc import Collection, Iterable, Mapping, Sequence

from api.deps import ImageVolumes
from api.dispatch.call import Call
from api.specs.parallel_image_lookup import run_concurrently_for_each
from consensus.apply.rollout import compute_target_spec, must_fall_back_to_rolling_update
from consensus.log.feature_levels import ANONYMOUS_VOLUMES
from consensus.model.anonymous_volume import map_containers_by_name, persists_image_volume_paths
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Deployment
from consensus.model.image import pinned
from consensus.model.namespace import strip_namespace
from consensus.model.update_strategy import Strategy
from consensus.model.workload import WorkloadSpec
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.anonymous_volumes import describe_node_loss_data_risk, describe_unmounted_data_risk
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State


async def warn_of_anonymous_volumes(call: Call, before: State, specs: Iterable[WorkloadSpec]) -> list[str]:
    """Return a warning for each app that gets new anonymous volumes, as far as is known before the app runs.

    An image's `VOLUME` paths are known if this node has the image, or from the app's current replicas. `before` is the
    cluster state from before the deploy.
    """
    apps = [spec for spec in specs if isinstance(spec, AppSpec) and call.reach.holds(spec.namespace)]
    images = {
        (pinned(container.image, container.image_digest), spec.namespace)
        for spec in filter(persists_image_volume_paths, apps)
        for container in map_containers_by_name(spec).values()
    }
    found = await _find_image_volume_paths(call.deps.image_volumes, images)
    state, warnings = call.state, []
    for spec in apps:
        paths = {
            name: known
            for name, container in map_containers_by_name(spec).items()
            if (known := found.get((pinned(container.image, container.image_digest), spec.namespace))) is not None
        }
        key = find_or_make_row_key(make_namespace_lookup(state, "apps"), spec.namespace, strip_namespace(spec.name))
        warnings.append(describe_unmounted_data_risk(state, key, spec, paths))
        is_kept, app = state.feature_level >= ANONYMOUS_VOLUMES, before.apps.get(key)
        loss = describe_node_loss_data_risk(state, key, spec, paths, is_kept=is_kept)
        # Warn only once. The app's details and its stack's failure impact report keep showing it.
        is_known = is_kept and app is not None and loss == describe_node_loss_data_risk(state, key, app.spec, paths)
        warnings.append("" if is_known else loss)
    return list(filter(None, warnings))


async def _find_image_volume_paths(
    look_up: ImageVolumes, images: Collection[tuple[str, str]]
) -> Mapping[tuple[str, str], Sequence[str] | None]:
    found: dict[tuple[str, str], Sequence[str] | None] = {}

    async def look_up_one(image: tuple[str, str]) -> None:
        found[image] = await look_up(*image)

    await run_concurrently_for_each(look_up_one, images)
    return found


def warn_of_forced_rolling_update(state: State, requested: Strategy, deployment: Deployment) -> list[str]:
    """Warn if anonymous volumes force a deployment to use a rolling update instead of the `requested` strategy.

    New replicas inherit the anonymous volumes of the old ones, so the two cannot run side by side.
    """
    app = state.apps.get(deployment.app)
    if (
        app is None
        or deployment.in_place
        or not must_fall_back_to_rolling_update(state, app, compute_target_spec(app, deployment), requested)
    ):
        return []
    return [
        f"update_strategy.{requested.setting_that_overlaps_replicas} does not apply: the new replicas of"
        f" {strip_namespace(deployment.app)} need"
        " the anonymous volumes of the old ones, so each old replica stops before its replacement starts; with"
        " `image_volumes: discard`, new replicas start beside the old ones, without their data"
    ]
