"""Data types for the kernel's links, routes and tunnel settings, as far as they concern the overlay network."""

from collections.abc import Mapping

from msgspec import Struct

from runtime.network.overlay.address_ranges import HostNetwork

ROUTE_PROTOCOL = 72
"""The routing protocol number that marks the overlay's routes. No routing daemon uses it (iproute2, rt_protos)."""


class VxlanSettings(Struct, frozen=True):
    id: int
    port: int
    local: str
    underlay: str | None
    learning: bool


class WireguardPeer(Struct, frozen=True, order=True):
    """Another node, as a peer in the WireGuard configuration.

    Attributes:
        endpoint: its address and port.
        subnets: its AllowedIPs: the addresses that it may send from, and that are routed to it.
        keepalive_s: the idle time after which an empty packet is sent to it; 0 for never.
    """

    public_key: str
    endpoint: str
    subnets: tuple[str, ...]
    keepalive_s: int = 0


class WireguardSettings(Struct, frozen=True):
    public_key: str
    port: int
    peers: frozenset[WireguardPeer]


class Link(Struct, frozen=True, kw_only=True):
    """A network interface. `addresses` include a prefix length. `master` is the bridge that the link is a port of."""

    name: str
    mtu: int
    up: bool
    mac: str = ""
    master: str | None = None
    vxlan: VxlanSettings | None = None
    addresses: frozenset[str] = frozenset()


class Route(Struct, frozen=True, order=True):
    """A route in the kernel's table.

    Attributes:
        via: the gateway; empty if the subnet is directly connected.
        link: the outgoing interface; empty if the kernel must reject packets to the subnet.
        onlink: treat the gateway as directly connected, although no address of the link is in its network.
        source: the preferred source address for this machine's own packets; empty to use the link's address.
    """

    subnet: str
    via: str
    link: str
    onlink: bool
    source: str = ""

    @property
    def key(self) -> tuple[str, bool]:
        """The identity of this route in the kernel's table.

        A subnet may have both a rejecting route and a normal route, in which case the normal route takes precedence.
        """
        return self.subnet, bool(self.link)


class KernelState(Struct, frozen=True, kw_only=True):
    """A snapshot of the kernel's network configuration.

    Attributes:
        links: all links of the machine, by name.
        routes: the overlay's routes.
        neighbours: (address, MAC) entries of the VXLAN interface.
        forwarding: (MAC, address) entries of the VXLAN interface.
        wireguard: the configuration of the WireGuard interface; None if it does not exist or has another type.
        own_networks: the networks that this machine reaches without the overlay.
        default_sources: the machine's addresses on its default routes, at most one for each IP version.
    """

    links: Mapping[str, Link]
    routes: frozenset[Route] = frozenset()
    neighbours: frozenset[tuple[str, str]] = frozenset()
    forwarding: frozenset[tuple[str, str]] = frozenset()
    wireguard: WireguardSettings | None = None
    own_networks: tuple[HostNetwork, ...] = ()
    default_sources: tuple[str, ...] = ()
