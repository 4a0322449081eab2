"""API views of the overlay network: its address ranges, and each node's subnets and status."""

import ipaddress

from msgspec import Struct

from api.views.node import CapabilityView, Members, make_node_network_view
from api.views.struct_fields import extract_struct_fields
from consensus.model.overlay_network import SUBNET_BITS, Network
from consensus.store.state import State


class OverlayNode(Struct, frozen=True):
    """A node's subnets and status in the overlay network.

    Attributes:
        mode: ``vxlan``, ``host-gw`` or ``off``.
    """

    node_id: str
    mode: str
    subnet: str | None
    subnet6: str | None
    overlay_status: str
    overlay_message: str
    capabilities: list[CapabilityView]


class OverlayView(Struct, frozen=True, kw_only=True):
    """The overlay network, which connects the containers of all nodes.

    Attributes:
        service_range: the virtual addresses of services.
        encryption: ``wireguard`` or ``off``.
        subnets_total: the number of node subnets that fit into the IPv4 ranges.
    """

    ranges: list[str]
    service_range: str
    encryption: str
    subnets_total: int
    subnets_used: int
    nodes: list[OverlayNode]


def make_overlay_view(state: State, members: Members) -> OverlayView:
    network = Network() if state.cluster is None else state.cluster.network
    ranges = network.ranges
    nodes = []
    for node_id in sorted(state.nodes):
        node = state.nodes[node_id]
        part = make_node_network_view(node, members.get(node_id))
        nodes.append(
            OverlayNode(node_id=node_id, mode=node.facts.overlay.value, **extract_struct_fields(type(part), part))
        )
    return OverlayView(
        ranges=[*ranges, *network.ranges6],
        service_range=network.service_range,
        encryption=network.encryption.value,
        subnets_total=sum(2 ** (SUBNET_BITS - ipaddress.IPv4Network(each).prefixlen) for each in ranges),
        subnets_used=sum(node.subnet is not None for node in state.nodes.values()),
        nodes=nodes,
    )
