"""Queries about floating IP addresses: which addresses are allowed, and which nodes may hold them."""

from consensus.model.floating_address import PROVIDER_TYPES, FloatingAddress
from consensus.model.node import ConditionKind, Node, NodeStatus
from consensus.model.overlay_network import Network, in_ranges
from consensus.outcomes import Refusal, conflict, invalid
from consensus.store.state import State


def list_candidate_nodes(state: State, address: FloatingAddress) -> list[Node]:
    """Return the nodes that match the address's node selector, regardless of status, sorted by id."""
    if address.suspended:
        return []
    wanted = address.node_selector.items()
    return [node for _, node in sorted(state.nodes.items()) if wanted <= node.all_labels.items()]


def is_preferred_holder(node: Node) -> bool:
    """Return whether the node is a preferred holder: not draining, not in maintenance, and still a member."""
    return not (node.draining or node.maintenance or node.status is NodeStatus.LEFT)


def list_transferable_addresses(state: State, node_id: str) -> list[FloatingAddress]:
    """Return the floating addresses that a cloud provider routes to this node and another node can take over."""
    return [
        row
        for _, row in sorted(state.addresses.items())
        if row.assigned_to == node_id
        if any(node.id != node_id and _can_take_over_address(node) for node in list_candidate_nodes(state, row))
    ]


def _can_take_over_address(node: Node) -> bool:
    return (
        node.status is NodeStatus.READY
        and is_preferred_holder(node)
        and not node.condition(ConditionKind.DOMAINS_CLOSED)
    )


def check_new_address(state: State, row: FloatingAddress) -> Refusal | None:
    """Return a refusal if `row` cannot be added as a floating address, otherwise None.

    The nodes check separately whether another machine already uses the address.
    """
    for field, message in row.problems():
        return invalid(f"{field}: {message}")
    known = state.addresses.get(row.address)
    if known is not None and not known.suspended:
        return conflict(f"floating address {row.address} already exists")
    for _, node in sorted(state.nodes.items()):
        if node.facts.address == row.address:
            return conflict(f"address: expected an unused address, but {row.address} belongs to node {node.id}")
    network = Network() if state.cluster is None else state.cluster.network
    for subnet in (*network.ranges, *network.ranges6, network.service_range):
        if in_ranges([subnet], row.address):
            return invalid(f"address: expected an address of the nodes' network, but {subnet} is the overlay's")
    return None if row.provider is None else _check_provider(state, row.provider)


def _check_provider(state: State, name: str) -> Refusal | None:
    provider = state.cloud_providers.get(name)
    if provider is None:
        return invalid(f"provider: there is no cloud provider {name!r}")
    if provider.provider_type not in PROVIDER_TYPES:
        types = ", ".join(PROVIDER_TYPES)
        return invalid(f"provider: expected one of the types {types}, but {name} is {provider.provider_type}")
    return None
