"""Warns that a restore is not going to stop a serving stack, because the restored one could not start."""

from __future__ import annotations

import trio

from api.dispatch.call import Call
from consensus.model.restore import Restore
from runtime.container_access import GatewayError
from runtime.images.node import FIND
from runtime.tasks.image_pulls import ImageRequest

_OUTCOME = "unless that changes, the restore fails and changes nothing"


async def warn_of_obstacles(call: Call, row: Restore, *, asks_registries: bool) -> list[str]:
    """`asks_registries`: whether to also look for the images, which takes a request to the registry for each."""
    obstacle, pulls = await trio.to_thread.run_sync(call.deps.foresee_restore, call.state, row)
    if obstacle:
        return [f"{obstacle}; {_OUTCOME}"]
    warnings = []

    async def find(node_id: str, request: ImageRequest) -> None:
        try:
            if not await call.deps.nodes.call(node_id, FIND, request):
                warnings.append(
                    f"image {request.image} is neither on node {node_id} nor in its registry: unless another node has"
                    " it, the restore fails and changes nothing"
                )
        except GatewayError as error:
            warnings.append(f"node {node_id} could not look for image {request.image}: {error}")

    async with trio.open_nursery() as nursery:
        for node_id, request in pulls if asks_registries else ():
            nursery.start_soon(find, node_id, request)
    return sorted(warnings)
