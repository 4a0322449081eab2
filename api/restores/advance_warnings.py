"""Warns before a restore if the stack could not start, a node is unreachable, or newer data would be discarded."""

import math
from collections.abc import Collection, Iterator

import trio

from api.dispatch.call import Call
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import PARTIAL_RESTORES
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.restore import Restore
from consensus.queries.backups.lost_data import has_recorded_source, list_lost_data, warn_of_unused_sources
from consensus.queries.backups.restores import find_volume, has_data
from consensus.queries.operations.operation_claims import make_restore_scope
from consensus.store.state import State
from runtime.container_access import GatewayError
from runtime.images.image_pulls import ImageRequest
from runtime.images.rpc_services import FIND

_FAILURE_WARNING = "unless that changes, the restore fails and changes nothing"


async def warn_if_stack_cannot_start(
    call: Call, row: Restore, *, asks_registries: bool, stored: Collection[str]
) -> list[str]:
    """Return warnings if the restored stack could not be started.

    If `asks_registries`, also check that each image not in `stored` is available, which takes one request per image.
    """
    obstacle, pulls = await trio.to_thread.run_sync(call.deps.foresee_restore, call.state, row)
    if obstacle:
        return [f"{obstacle}; {_FAILURE_WARNING}"]
    warnings = []

    async def find(node_id: str, request: ImageRequest) -> None:
        try:
            if not await call.deps.nodes.call(node_id, FIND, request):
                warnings.append(
                    f"image {request.image} is neither on node {node_id} nor in its registry: unless another node has"
                    " it, the restore fails and changes nothing"
                    + "; use `--pull` or `--image SERVICE=IMAGE`"
                    * (row.kind == "restore")
                )
        except GatewayError as error:
            warnings.append(f"node {node_id} could not look for image {request.image}: {error}")

    async with trio.open_nursery() as nursery:
        for node_id, request in pulls if asks_registries else ():
            if request.image not in stored:
                nursery.start_soon(find, node_id, request)
    return sorted(warnings)


def warn_about_lost_nodes(state: State, row: Restore) -> Iterator[str]:
    for key in filter(state.volumes.__contains__, sorted(make_restore_scope(state, row).volumes)):
        node = state.nodes.get(state.volumes[key].node_id or "")
        if node is not None and node.status is NodeStatus.LOST:
            yield (
                f"node {node.id} is unreachable, so its containers may still write to the replaced data of volume"
                f" {strip_namespace(key)}; power it off, or keep clients away from it"
            )


def warn_about_newer_data(state: State, row: Restore, *, is_preview: bool) -> Iterator[str]:
    """Yield warnings about the intact volumes, replicas and archives that are newer than the restored data."""
    if row.kind not in ("restore", "rollback"):
        return
    intact = []
    for each in row.volumes:
        if (volume := find_volume(state, row.stack, each.name)) is None:
            continue
        if has_data(state, volume):
            intact.append(each.name)
        elif warning := warn_of_unused_sources(
            state, volume, math.inf if each.replays_wal else row.source.at_s, is_preview=is_preview
        ):
            yield warning
    if intact:
        is_needless = (
            is_preview
            and state.feature_level >= PARTIAL_RESTORES
            and any(has_recorded_source(state, each) for each in list_lost_data(state, row.stack))
        )
        yield (
            f"this replaces the intact, newer data of {', '.join(intact)}, and discards the writes since"
            f" {format_utc(row.source.at_s)[:19]}Z"
            + f"; `hivemind stack recover {row.stack}` replaces only what is lost"
            * is_needless
        )
