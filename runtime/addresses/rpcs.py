"""The node-to-node RPCs for floating IP addresses. All calls can raise GatewayError."""

from msgspec import Struct

from runtime.peers.rpc import NOTHING, Service


class AddressStatus(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The status of one floating address on one node.

    Attributes:
        held: whether the address is configured in the kernel.
        interface: the interface on which the node has or would have the address; "" if there is none.
        problem: why the node cannot hold the address, or can only as a last resort.
    """

    held: bool = False
    interface: str = ""
    problem: str = ""


class ProbeRequest(Struct, frozen=True):
    address: str
    interface: str | None = None


class ProbeResult(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one node's probe for an address.

    Attributes:
        interface: the node's interface for the address; "" if it has none, and therefore sent no probe.
        subnet: the interface's subnet that contains the address; "" if there is none.
        used_by: the MAC address of a machine that has the address.
        is_own: whether this node has the address.
        problem: why the node could not hold the address, or could not probe for it.
    """

    interface: str = ""
    subnet: str = ""
    used_by: str = ""
    is_own: bool = False
    problem: str = ""


class Sources(Struct, frozen=True):
    """A node's VRRP source address for each floating address."""

    node_id: str
    by_address: dict[str, str]


class ForwardRequest(Struct, frozen=True):
    """A request to forward a floating address's existing connections to the holder during a handover.

    `source` is the holder's own address. `take` is true to start the handover, and false to renew the forwarding.
    """

    address: str
    source: str
    take: bool


class OpenConnections(Struct, frozen=True):
    """The open TCP connections on a floating address, each as ((client IP, port), (server IP, port))."""

    address: str
    connections: list[tuple[tuple[str, int], tuple[str, int]]]


ADDRESS_STATUS = Service("address.status", NOTHING, dict[str, AddressStatus], 2.0)
"""Returns the status of each address that the node is a candidate for or still holds."""
ADDRESS_PROBE = Service("address.probe", ProbeRequest, ProbeResult, 8.0)
"""Probes the node's LAN for the address, which takes up to 2 s."""
ADDRESS_MEET = Service("address.meet", Sources, Sources, 3.0)
"""Exchanges VRRP source addresses. Once it returns, the called node also sends its VRRP adverts to the caller."""
ADDRESS_FORWARD = Service("address.forward", ForwardRequest, NOTHING, 3.0)
"""Asks a node to become the successor in a handover. An unhealthy node refuses."""
ADDRESS_CONNECTIONS = Service("address.connections", OpenConnections, NOTHING, 3.0)
"""Sends the holder's open connections to the other candidates, which reset them if they have to take over."""
