"""The overlay network's address ranges and settings, and the status that each node reports for it."""

import enum
import ipaddress
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Annotated

from msgspec import Meta, Struct

DEFAULT_RANGE = "10.244.0.0/16"
DEFAULT_SERVICE_RANGE = "10.245.0.0/16"
SUBNET_BITS = 24
"""The prefix length of a node's IPv4 subnet: 253 containers and the gateway."""
SUBNET6_BITS = 64
"""The prefix length of a node's IPv6 subnet."""

_UNIQUE_LOCAL = ipaddress.IPv6Network("fc00::/7")
_EMBEDDED_IPV4 = ipaddress.IPv6Network("::/80")


class OverlayMode(enum.StrEnum):
    """How a node sends packets to containers on other nodes.

    `VXLAN` uses a tunnel, except to nodes on the same LAN that are directly reachable. `HOST_GW` uses only direct
    routes. With `OFF`, the node does not join the overlay network.
    """

    OFF = "off"
    VXLAN = "vxlan"
    HOST_GW = "host-gw"


class Encryption(enum.StrEnum):
    """How packets between nodes are encrypted. With `WIREGUARD` they use WireGuard tunnels in every `OverlayMode`."""

    OFF = "off"
    WIREGUARD = "wireguard"


class OverlaySettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The `overlay.*` cluster settings."""

    direct: Annotated[
        bool,
        Meta(description="whether nodes of one LAN bypass the tunnel where they reach each other directly"),
    ] = True
    routed_from: Annotated[
        str,
        Meta(
            pattern=r"^(none|[0-9a-fA-F.:/, ]*)\Z",
            max_length=2000,
            description="the machines that may route to containers and reach their unpublished ports, or `none`",
            extra_json_schema={"expected": "none, or addresses and networks such as 192.168.1.7,10.8.0.0/24"},
        ),
    ] = ""

    def __post_init__(self) -> None:
        self.parse_routed_from()

    def parse_routed_from(self) -> tuple[str, ...] | None:
        """Return the admitted networks in CIDR notation, or None if no admin has chosen. Raises ValueError."""
        if not self.routed_from:
            return None
        if self.routed_from == "none":
            return ()
        networks = [ipaddress.ip_network(each.strip()) for each in self.routed_from.split(",")]
        if any(isinstance(each, ipaddress.IPv6Network) and each.subnet_of(_EMBEDDED_IPV4) for each in networks):
            raise ValueError("no packet has such a source address")
        return tuple(dict.fromkeys(map(str, networks)))


OPEN_ROUTING_PROBLEM = "other machines that route to this node can reach unpublished container ports, as before 0.9"
OPEN_ROUTING_ADVICE = (
    "once all nodes are upgraded, close these ports with `hivemind admin config set overlay.routed_from none`, or"
    " replace `none` with the addresses of the machines that need them"
)


class OverlayStatus(enum.StrEnum):
    CONNECTED = "connected"
    DEGRADED = "degraded"
    DISABLED = "disabled"


IPV6 = "ipv6"
"""The name of the node capability that is required to use the overlay's IPv6 ranges."""


class Capability(Struct, frozen=True):
    """A feature of a node's host system, and whether it is available.

    `detail` names the provider of the feature, or explains what is missing and what will not work as a result.
    """

    name: str
    available: bool
    detail: str


class OverlayReport(Struct, frozen=True, omit_defaults=True):
    """The status of the overlay network on one node.

    Attributes:
        reason: explains a degraded or disabled status.
        has_open_routing: whether the node still admits machines that route to its containers, as before its upgrade.
    """

    status: OverlayStatus
    reason: str = ""
    capabilities: tuple[Capability, ...] = ()
    has_open_routing: bool = False

    def capability(self, name: str) -> Capability | None:
        return next((each for each in self.capabilities if each.name == name), None)


class Network(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The address ranges of the overlay network.

    Attributes:
        ranges: the IPv4 ranges. Node subnets are allocated from them in this order. A range is never removed.
        ranges6: the IPv6 ranges. If there are any, each container also gets an IPv6 address.
        service_range: the range of the services' virtual IP addresses, which are not assigned to any interface. It is
            chosen when the cluster is created.
    """

    ranges: tuple[str, ...] = (DEFAULT_RANGE,)
    ranges6: tuple[str, ...] = ()
    encryption: Encryption = Encryption.OFF
    service_range: str = DEFAULT_SERVICE_RANGE


def range_problem(text: str, taken: Iterable[str]) -> str | None:
    """Return why `text` is not a valid new address range alongside the `taken` ranges, or None if it is.

    The messages are written to the replicated audit log, so they must be identical in all versions.
    """
    if ":" in text:
        return _ipv6_range_problem(text, taken)
    try:
        network = ipaddress.IPv4Network(text)
    except ValueError as error:
        return f"expected an IPv4 range such as 10.246.0.0/16: {error}"
    if network.prefixlen > SUBNET_BITS:
        return f"expected a /{SUBNET_BITS} or larger, got {text}"
    if not network.is_private or network.is_loopback or network.is_link_local:
        return f"expected a private range, got {text}"
    for other in (ipaddress.IPv4Network(each) for each in taken if ":" not in each):
        if network.overlaps(other):
            return f"{text} overlaps with {other}"
    return None


def _ipv6_range_problem(text: str, taken: Iterable[str]) -> str | None:
    try:
        network = ipaddress.IPv6Network(text)
    except ValueError as error:
        return f"expected an IPv6 range such as fd12:3456:789a::/48: {error}"
    if network.prefixlen > SUBNET6_BITS:
        return f"expected a /{SUBNET6_BITS} or larger, got {text}"
    if not network.subnet_of(_UNIQUE_LOCAL):
        return f"expected a range of {_UNIQUE_LOCAL} (RFC 4193), got {text}"
    for other in (ipaddress.IPv6Network(each) for each in taken if ":" in each):
        if network.overlaps(other):
            return f"{text} overlaps with {other}"
    return None


def in_ranges(ranges: Iterable[str], address: str) -> bool:
    """Return whether `address` is in any of `ranges`."""
    parsed = ipaddress.ip_address(address)
    return any(parsed in _parse_range(each) for each in ranges)


@lru_cache(maxsize=256)
def _parse_range(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    return ipaddress.ip_network(text)


def iter_node_subnets(ranges: Iterable[str]) -> Iterator[str]:
    """Yield all node subnets within `ranges`, in allocation order."""
    for network in map(ipaddress.ip_network, ranges):
        bits = SUBNET_BITS if network.version == 4 else SUBNET6_BITS
        yield from map(str, network.subnets(new_prefix=bits))
