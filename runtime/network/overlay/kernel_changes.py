"""The overlay network's changes to kernel links, routes, and neighbour and forwarding entries, as values.

Changes refer to links by name, not by index, so that a change can refer to a link that an earlier one adds.
"""

from msgspec import Struct

from runtime.network.overlay.kernel_state import Route, WireguardPeer


class Change(Struct, frozen=True, tag=True):
    """Base class of all changes."""


class AddBridge(Change, frozen=True):
    name: str
    mtu: int
    mac: str


class AddVxlan(Change, frozen=True):
    name: str
    mtu: int
    mac: str
    id: int
    port: int
    local: str
    underlay: str | None


class AddWireguard(Change, frozen=True):
    """Add a WireGuard interface, using the kernel's implementation or, failing that, wireguard-go."""

    name: str


class ConfigureWireguard(Change, frozen=True):
    """Configure the WireGuard interface with this node's private key and exactly these peers."""

    link: str
    port: int
    peers: tuple[WireguardPeer, ...]


class DeleteLink(Change, frozen=True):
    name: str


class SetLink(Change, frozen=True):
    """Set a link's MTU and bring it up."""

    name: str
    mtu: int


class SetMac(Change, frozen=True):
    link: str
    mac: str


class AddAddress(Change, frozen=True):
    link: str
    address: str


class AddRoute(Change, frozen=True):
    """Add a route, or replace the overlay's current route to the same subnet."""

    route: Route


class DeleteRoute(Change, frozen=True):
    route: Route


class SetNeighbour(Change, frozen=True):
    link: str
    address: str
    mac: str


class DeleteNeighbour(Change, frozen=True):
    link: str
    address: str


class AddForwarding(Change, frozen=True):
    link: str
    mac: str
    address: str


class DeleteForwarding(Change, frozen=True):
    link: str
    mac: str
    address: str


NetlinkChange = (
    AddBridge
    | AddVxlan
    | DeleteLink
    | SetLink
    | SetMac
    | AddAddress
    | AddRoute
    | DeleteRoute
    | SetNeighbour
    | DeleteNeighbour
    | AddForwarding
    | DeleteForwarding
)

AnyChange = NetlinkChange | AddWireguard | ConfigureWireguard
