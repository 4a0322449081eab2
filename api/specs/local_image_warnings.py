"""Warnings about images that an app with a replicated volume would lack after a failover."""

from collections.abc import Iterable
from contextlib import suppress

import trio

from api.dispatch.call import Call
from api.specs.parallel_image_lookup import run_concurrently_for_each
from consensus.model.app_spec import AppSpec
from consensus.model.failure_advice import advise_image_push
from consensus.model.image import lacks_digest
from consensus.model.namespace import strip_namespace
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.volume_groups import can_have_pool, find_replication_policy, find_volume_group
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State
from runtime.container_access import GatewayError
from runtime.images.image_pulls import ImageRequest
from runtime.images.rpc_services import FIND

_WAIT_S = 1.0
"""How long a deploy waits for the nodes' engines. They normally respond in a few milliseconds."""
_MAX_NODES = 8
"""How many nodes are asked about a volume whose mirrors are not chosen yet."""


async def warn_of_local_images(call: Call, specs: Iterable[AppSpec]) -> list[str]:
    """Return a warning for each image that no registry is known to have, and that a failover node lacks.

    The tags of `specs` must already be resolved.
    """
    state, warnings = call.state, dict[ImageRequest, str]()
    questions: dict[tuple[str, ImageRequest], str] = {}
    for spec in (spec for spec in specs if call.reach.holds(spec.namespace)):
        node_ids = _list_failover_nodes(state, spec)
        for _, each in spec.containers if node_ids else ():
            is_local = each.pull_policy == "never"
            is_unresolved = lacks_digest(each) and (is_local or spec.resolve_image)
            if is_unresolved and state.find_registry_image(each.image, spec.namespace) is None:
                for node_id in node_ids:
                    questions[node_id, ImageRequest(each.image, spec.namespace, "never")] = (
                        f"{strip_namespace(spec.name)} has a replicated volume, but image {each.image} is missing on"
                        " a node that it may fail over to;"
                        f" {advise_image_push(each.image, spec.namespace, is_local=is_local)}"
                    )

    async def ask(question: tuple[str, ImageRequest]) -> None:
        node_id, request = question
        # A mirror that does not respond now reports a missing image later, in an alert.
        with trio.move_on_after(_WAIT_S), suppress(GatewayError):
            if not await call.deps.nodes.call(node_id, FIND, request):
                warnings[request] = questions[question]

    await run_concurrently_for_each(ask, questions)
    return sorted(warnings.values())


def _list_failover_nodes(state: State, spec: AppSpec) -> list[str]:
    """Return the mirrors of the app's volumes or, until those are chosen, some nodes that may become one."""
    look_up = make_namespace_lookup(state, "volumes")
    for mount in spec.all_volume_mounts:
        key = find_row_key(look_up, spec.namespace, strip_namespace(mount.name))
        if key is None or find_replication_policy(state, key).copies == 1:
            continue
        if (group := find_volume_group(state, key)) is not None:
            return group.mirror_ids
        nodes = [node.id for node in state.nodes.values() if node.schedulable and can_have_pool(state, node.id)]
        return sorted(nodes)[:_MAX_NODES] if len(nodes) > 1 else []
    return []
