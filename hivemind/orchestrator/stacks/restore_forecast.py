"""Predicts whether and where a stack restored from a backup could start, before the running stack is stopped."""

from collections.abc import Iterator, Sequence

from msgspec import Struct

from consensus.log.feature_levels import STARTABLE_SUCCESSORS
from consensus.model.image import repository
from consensus.model.namespace import strip_namespace
from consensus.model.restore import Restore, VolumeRestore
from consensus.queries.apps.dependencies import list_transitive_dependencies
from consensus.queries.backups.restores import would_interrupt_serving
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.nodes.restart_during_drain import explain_unschedulable_node
from consensus.store.state import State
from hivemind.orchestrator.stacks.restore_placement import (
    NoPlace,
    SimulatedAppStart,
    place_volumes,
    simulate_restored_app_starts,
)
from runtime.images.image_pulls import ImageRequest, list_image_requests


class RestoreForecast(Struct, frozen=True):
    """The predicted result of a restore: where its volumes go, and whether the stack could then start.

    Attributes:
        obstacle: why the restored stack could not start, so that the running one must not be stopped yet; or "".
        pulls: (node id, image) pairs that must be pulled before the stack stops. Empty if nothing is serving.
    """

    volumes: tuple[VolumeRestore, ...]
    obstacle: str = ""
    pulls: tuple[tuple[str, ImageRequest], ...] = ()


def predict_restore(state: State, row: Restore) -> RestoreForecast:
    """Predict a restore's outcome. Volumes stay on their current nodes, unless the services can only start elsewhere.

    Raises `NoPlace`.
    """
    volumes = row.volumes if all(each.node_id for each in row.volumes) else place_volumes(state, row)
    serves = would_interrupt_serving(state, row)
    is_closed = any(explain_unschedulable_node(state, each.node_id) for each in volumes)
    if state.feature_level < STARTABLE_SUCCESSORS or not (serves or is_closed):
        return RestoreForecast(volumes)
    found = _evaluate_volume_placement(state, row, volumes)
    if found.obstacle and row.kind != "undo":
        try:
            elsewhere = _evaluate_volume_placement(state, row, place_volumes(state, row, stays=False))
        except NoPlace:
            elsewhere = found
        found = found if elsewhere.obstacle else elsewhere
    return found if serves else RestoreForecast(found.volumes)


def predict_restore_blocker_and_pulls(state: State, row: Restore) -> tuple[str, Sequence[tuple[str, ImageRequest]]]:
    """Return a restore's blocker and required image pulls. Implements `api.deps.Deps.foresee_restore`."""
    try:
        found = predict_restore(state, row)
    except NoPlace as error:
        return str(error), []
    return found.obstacle, found.pulls


def _evaluate_volume_placement(state: State, row: Restore, volumes: tuple[VolumeRestore, ...]) -> RestoreForecast:
    starts = simulate_restored_app_starts(state, row, volumes)
    awaited = {strip_namespace(each.app) for start in starts for each in start.spec.depends_on}
    if row.is_recovery:
        # A recovery must not fail for a service that is down anyway, such as one whose other data stays lost.
        needed = _list_services_needed_for_serving(state, row.stack, starts)
        starts = [each for each in starts if strip_namespace(each.spec.name) in needed]
    for start in starts:
        name = strip_namespace(start.spec.name)
        if start.problem and (name in awaited or not _is_service_unplaced_now(state, row.stack, name)):
            closed = (explain_unschedulable_node(state, each) for each in start.homes or _list_sole_live_node(state))
            return RestoreForecast(
                volumes, f"{name} could not start again: {next(filter(None, closed), start.problem)}"
            )
    return RestoreForecast(volumes, pulls=tuple(dict.fromkeys(_list_image_pulls(state, row, starts))))


def _list_services_needed_for_serving(state: State, stack: str, starts: Sequence[SimulatedAppStart]) -> set[str]:
    """Return the restarted services that are serving now, and all that they wait for when they start."""
    apps = filter(None, (find_row_by_name(state, "apps", stack, strip_namespace(each.spec.name)) for each in starts))
    serving = [app.name for app in apps if any(map(state.serves, state.list_app_tasks(app.name)))]
    return set(map(strip_namespace, (*serving, *(each.app for each in list_transitive_dependencies(state, serving)))))


def _list_image_pulls(
    state: State, row: Restore, starts: Sequence[SimulatedAppStart]
) -> Iterator[tuple[str, ImageRequest]]:
    """Yield the image pulls needed, except the cluster's own images, which come from the recovery point."""
    saved = () if row.contents is None else row.contents.objects.images
    own = {repository(image.name.removesuffix(":")) for image in saved}
    for start in starts:
        for request in list_image_requests(start.spec):
            if repository(request.image) not in own and state.find_registry_image(request.image, row.stack) is None:
                yield from ((node_id, request) for node_id in start.node_ids)


def _is_service_unplaced_now(state: State, stack: str, name: str) -> bool:
    """Return whether the service is already unschedulable before the restore, which therefore makes nothing worse."""
    app = find_row_by_name(state, "apps", stack, name)
    tasks = [] if app is None else state.list_app_tasks(app.name)
    return bool(tasks) and not any(task.node_id for task in tasks)


def _list_sole_live_node(state: State) -> list[str]:
    node_ids = [node.id for node in state.nodes.values() if node.tasks_count_as_alive]
    return node_ids if len(node_ids) == 1 else []
