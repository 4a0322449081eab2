"""Chooses the node on which an image is built."""

import hashlib
from collections import Counter
from collections.abc import Sequence

from consensus.model.architecture import normalize_architecture, parse_architecture
from consensus.model.node import Node
from consensus.store.quota_usage import find_tenant_with_compute_quota
from consensus.store.state import State
from runtime.container_access import GatewayError

_BUILDERS = ("docker", "podman")


def choose_build_node(
    state: State,
    namespace: str,
    own_id: str,
    *,
    is_busy: bool,
    platform: str = "",
    image: str = "",
    needs_docker: bool = False,
) -> str:
    """Return the node that should run a build for `namespace`. Raises GatewayError if no node can.

    Only the nodes that best suit `platform` are considered; see `choose_builders`. The node that built the current
    `image` comes first, even if it is busy: only that node's build cache produces the same digest for unchanged files,
    which avoids restarting containers. Otherwise this node, `own_id`, is preferred, unless it `is_busy` and another
    node can build.

    All builds of a tenant with a CPU or memory quota go to one node. Nodes build one image at a time, so that tenant
    cannot occupy all of the cluster's builders.
    """
    owner = state.find_required_tenant_label(namespace)
    builders = [
        node for node in state.nodes.values() if node.facts.engine in _BUILDERS and node.is_dedicated_to_tenant(owner)
    ]
    if needs_docker and (dockers := [node for node in builders if node.facts.engine == "docker" and node.schedulable]):
        builders = dockers
    able = sorted(node.id for node in choose_builders(builders, platform))
    if not able:
        whose = f" of tenant {owner!r}" if owner else ""
        reasons = "".join(f"; {node.id}: {node.obstacle.message}" for node in builders if node.obstacle is not None)
        raise GatewayError(f"no node{whose} that is ready has Docker or Podman, which build images{reasons}")
    tenant = find_tenant_with_compute_quota(state, namespace)
    if tenant is not None:
        return min(able, key=lambda node_id: hashlib.blake2s(f"{tenant.id} {node_id}".encode()).digest())
    if image and (current := state.find_registry_image(image, namespace)) is not None and current.built_by in able:
        return current.built_by
    others = [node_id for node_id in able if node_id != own_id]
    if own_id in able and not (is_busy and others):
        return own_id
    return others[0]


def choose_platform(state: State, platforms: Sequence[str]) -> str:
    """Return the entry of `platforms` that the most builder nodes have. Ties go to the first."""
    nodes = (node for node in state.nodes.values() if node.facts.engine in _BUILDERS)
    counts = Counter(normalize_architecture(node.facts.architecture) for node in nodes)
    return max(platforms, key=lambda platform: counts[parse_architecture(platform)])


def choose_builders(nodes: Sequence[Node], platform: str = "") -> list[Node]:
    """Return the schedulable `nodes` that best suit a build for `platform`.

    Nodes of that architecture are preferred, then nodes that can emulate it. If there are none, all nodes qualify,
    since a Dockerfile may cross-compile. Without a platform, the most common architecture is used, so that the image
    does not depend on which node received the request.
    """
    able = [node for node in nodes if node.schedulable]
    wanted = parse_architecture(platform)
    if not wanted:
        counts = Counter(normalize_architecture(node.facts.architecture) for node in nodes)
        ready = {normalize_architecture(node.facts.architecture) for node in able}
        wanted = min(ready, key=lambda each: (-counts[each], each), default="")
    native = [node for node in able if normalize_architecture(node.facts.architecture) == wanted]
    return native or [node for node in able if node.facts.runs(wanted)] or able
