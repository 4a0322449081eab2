"""What nodes ask each other about floating addresses. All calls raise GatewayError."""

from __future__ import annotations

from msgspec import Struct

from runtime.peers.nodes import NOTHING, Service


class AddressStatus(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One floating address on one node.

    Attributes:
        held: whether the kernel has the address.
        interface: where the node has it, or would have it; "" if it has no such interface.
        problem: why the node cannot hold the address, or does so only as the last resort.
    """

    held: bool = False
    interface: str = ""
    problem: str = ""


class ProbeRequest(Struct, frozen=True):
    address: str
    interface: str | None = None


class ProbeResult(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What one node finds out about an address.

    Attributes:
        interface: the node's interface for the address; "" if it has none, and so has not asked.
        subnet: the interface's subnet that contains the address; "" if there is none.
        used_by: the hardware address of a machine that has the address.
        is_own: whether this node has the address.
        problem: why the node could not hold the address, or could not ask for it.
    """

    interface: str = ""
    subnet: str = ""
    used_by: str = ""
    is_own: bool = False
    problem: str = ""


class Sources(Struct, frozen=True):
    """For each floating address, the own address from which a node speaks VRRP."""

    node_id: str
    by_address: dict[str, str]


class ForwardRequest(Struct, frozen=True):
    """`source` is the holder's own address. With `take`, the handover begins; without, it goes on."""

    address: str
    source: str
    take: bool


class OpenConnections(Struct, frozen=True):
    """The TCP connections at an address, each as the address and port of the client, and those of the server."""

    address: str
    connections: list[tuple[tuple[str, int], tuple[str, int]]]


ADDRESS_STATUS = Service("address.status", NOTHING, dict[str, AddressStatus], 2.0)
"""Answers by address, for those that the node is a candidate for or still has."""
ADDRESS_PROBE = Service("address.probe", ProbeRequest, ProbeResult, 8.0)
"""Asks the node's LAN for the address, which takes up to 2 s."""
ADDRESS_MEET = Service("address.meet", Sources, Sources, 3.0)
"""Exchanges the sources. When it returns, the called node's adverts go to the caller, too."""
ADDRESS_FORWARD = Service("address.forward", ForwardRequest, NOTHING, 3.0)
"""Asks a node to be the successor in a handover. An unfit node refuses."""
ADDRESS_CONNECTIONS = Service("address.connections", OpenConnections, NOTHING, 3.0)
"""From the holder to the other candidates, which reset these connections if they have to take over."""
