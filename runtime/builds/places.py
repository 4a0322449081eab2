"""On which node an image is built. Pure."""

from __future__ import annotations

import hashlib

from consensus.store.state import State
from consensus.store.tenancy import find_limited_tenant
from runtime.container_access import GatewayError

_BUILDERS = ("docker", "podman")


def place(state: State, namespace: str, own_id: str, *, is_busy: bool) -> str:
    """The node that builds for `namespace`: `own_id` if it can, unless it `is_busy` and another one can.

    A tenant whose CPU or memory is limited has all its builds on one node. Nodes build one image at a time, so it
    cannot take the builders of the whole cluster.

    Raises GatewayError if there is none.
    """
    owner = state.find_node_tenant(namespace)
    builders = [node for node in state.nodes.values() if node.facts.engine in _BUILDERS and node.belongs_to(owner)]
    able = sorted(node.id for node in builders if node.schedulable)
    if not able:
        whose = f" of tenant {owner!r}" if owner else ""
        reasons = "".join(f"; {node.id}: {node.obstacle.message}" for node in builders if node.obstacle is not None)
        raise GatewayError(f"no node{whose} that is ready has Docker or Podman, which build images{reasons}")
    tenant = find_limited_tenant(state, namespace)
    if tenant is not None:
        return min(able, key=lambda node_id: hashlib.blake2s(f"{tenant.id} {node_id}".encode()).digest())
    others = [node_id for node_id in able if node_id != own_id]
    if own_id in able and not (is_busy and others):
        return own_id
    return others[0]
