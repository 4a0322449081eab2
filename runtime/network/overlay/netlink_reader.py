"""Read the kernel's links, addresses, routes, neighbours and forwarding entries (rtnetlink(7)).

The state is read often, and grows with the number of containers, each of which has a link. Therefore this module
decodes the kernel's messages itself, and only the fields that are needed; pyroute2 decodes all.
"""

import ipaddress
import socket
import struct
from collections.abc import Iterator, Mapping
from contextlib import suppress

from runtime.network.netlink_dump import request_netlink_dump
from runtime.network.netlink_messages import encode_attribute, parse_attributes
from runtime.network.overlay.address_ranges import HostNetwork
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.kernel_state import ROUTE_PROTOCOL, KernelState, Link, Route, VxlanSettings
from runtime.network.overlay.plan import BRIDGE, VXLAN, WIREGUARD
from runtime.network.rtnetlink import (
    ADDRESS,
    BRIDGE_FAMILY,
    LINK,
    LINK_IS_UP,
    LINK_NAME,
    LINK_SCOPE,
    NEIGHBOUR,
    PERMANENT,
    PROTOCOL,
    ROUTE,
)

_GET_LINK, _GET_ADDRESS, _GET_ROUTE, _GET_NEIGHBOUR = 18, 22, 26, 30
_NUMBER = struct.Struct("=I")
_TYPE_MASK = 0x3FFF
"""The mask that removes the flags from an attribute's type."""
_OVERLAY_LINKS = frozenset({BRIDGE, VXLAN, WIREGUARD})
_LOOPBACK = "127."
_ELSEWHERE = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Addresses reserved for documentation, which only a default route matches."""
_FAMILIES = (socket.AF_INET, socket.AF_INET6)

# linux/if_link.h
_IFLA_ADDRESS, _IFLA_MTU, _IFLA_MASTER, _IFLA_INFO, _IFLA_EXTENSIONS = 1, 4, 10, 18, 29
_INFO_KIND, _INFO_DATA = 1, 2
_VXLAN_ID, _VXLAN_LINK, _VXLAN_LOCAL, _VXLAN_LEARNING, _VXLAN_PORT, _VXLAN_LOCAL6 = 1, 3, 4, 7, 15, 17
_SKIP_STATISTICS = 1 << 3
# linux/if_addr.h
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
# linux/rtnetlink.h
_RTA_DESTINATION, _RTA_LINK, _RTA_GATEWAY, _RTA_SOURCE = 1, 4, 5, 7
_MAIN_TABLE = 254
_UNICAST, _UNREACHABLE = 1, 7
_ONLINK = 4
# linux/neighbour.h
_NDA_DESTINATION, _NDA_MAC, _NDA_LINK = 1, 2, 8


def read_state() -> KernelState:
    """Read the kernel's network state, except for WireGuard. Blocks briefly: use a thread. Raises OverlayError."""
    try:
        return _read_state()
    except OSError as error:
        raise OverlayError(f"cannot read the links of this machine: {error}") from error


def _read_state() -> KernelState:
    flags, fields = {}, {}
    for body in _dump_links():
        _, _, index, flags[index], _ = LINK.unpack_from(body)
        fields[index] = _parse_attributes_by_type(body[LINK.size :])
    names = {index: _text(of_link[LINK_NAME]) for index, of_link in fields.items()}
    addresses = _read_addresses_by_link()
    links = [
        _parse_link(of_link, names, up=bool(flags[index] & LINK_IS_UP), addresses=addresses.get(index, set()))
        for index, of_link in fields.items()
    ]
    tunnel = next((index for index, name in names.items() if name == VXLAN), None)
    return KernelState(
        links={link.name: link for link in links},
        routes=frozenset(_read_overlay_routes(names)),
        neighbours=frozenset() if tunnel is None else frozenset(_read_static_neighbours(tunnel)),
        forwarding=frozenset() if tunnel is None else frozenset(_read_fdb_entries(tunnel)),
        own_networks=_collect_own_networks(names, addresses),
        default_sources=tuple(_find_default_sources()),
    )


def _find_default_sources() -> Iterator[str]:
    """Yield this machine's source addresses on its default routes.

    Connecting a UDP socket performs a route lookup without sending anything.
    """
    for family, elsewhere in _ELSEWHERE.items():
        # Without a route, or without IPv6, there is no such address.
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((elsewhere, 9))
            yield probe.getsockname()[0]


def read_own_networks() -> tuple[HostNetwork, ...]:
    """Return the IPv4 networks for which this machine has a route or an address.

    The overlay and the default route are excluded.

    Blocks briefly: run it in a thread. Raises OverlayError.
    """
    try:
        names = {
            LINK.unpack_from(body)[2]: _text(_parse_attributes_by_type(body[LINK.size :])[LINK_NAME])
            for body in _dump_links()
        }
        return _collect_own_networks(names, _read_addresses_by_link())
    except OSError as error:
        raise OverlayError(f"cannot read the networks of this machine: {error}") from error


def _collect_own_networks(names: Mapping[int, str], addresses: Mapping[int, set[str]]) -> tuple[HostNetwork, ...]:
    networks = {
        (subnet, names.get(link, "")) for subnet, link in (*_list_routed_subnets(), *_list_connected_subnets(addresses))
    }
    return tuple(sorted(HostNetwork(subnet, link) for subnet, link in networks if link not in _OVERLAY_LINKS))


def _list_routed_subnets() -> Iterator[tuple[str, int]]:
    """Yield the subnet and link index of each route in the main table that is not the overlay's."""
    for body in request_netlink_dump(
        PROTOCOL, _GET_ROUTE, ROUTE.pack(socket.AF_INET, 0, 0, 0, _MAIN_TABLE, 0, 0, 0, 0)
    ):
        _, bits, _, _, table, protocol, _, kind, _ = ROUTE.unpack_from(body)
        fields = _parse_attributes_by_type(body[ROUTE.size :])
        if (table, kind) == (_MAIN_TABLE, _UNICAST) and protocol != ROUTE_PROTOCOL and _RTA_DESTINATION in fields:
            link = fields.get(_RTA_LINK)
            yield f"{_address(fields[_RTA_DESTINATION])}/{bits}", 0 if link is None else _NUMBER.unpack(link)[0]


def _list_connected_subnets(addresses: Mapping[int, set[str]]) -> Iterator[tuple[str, int]]:
    """Yield the subnet and link index of each IPv4 address of the machine."""
    for link, of_link in addresses.items():
        for address in of_link:
            if ":" not in address and not address.startswith(_LOOPBACK):
                yield str(ipaddress.IPv4Interface(address).network), link


def _dump_links() -> list[bytes]:
    request = LINK.pack(socket.AF_UNSPEC, 0, 0, 0, 0) + _encode_u32_attribute(_IFLA_EXTENSIONS, _SKIP_STATISTICS)
    return request_netlink_dump(PROTOCOL, _GET_LINK, request)


def _parse_link(fields: Mapping[int, bytes], names: Mapping[int, str], *, up: bool, addresses: set[str]) -> Link:
    info = _parse_attributes_by_type(fields.get(_IFLA_INFO, b""))
    is_vxlan = _text(info.get(_INFO_KIND, b"")) == "vxlan" and _INFO_DATA in info
    return Link(
        name=_text(fields[LINK_NAME]),
        mtu=_NUMBER.unpack(fields[_IFLA_MTU])[0],
        up=up,
        mac=fields.get(_IFLA_ADDRESS, b"").hex(":"),
        master=_find_link_name(fields.get(_IFLA_MASTER), names),
        vxlan=_parse_vxlan_settings(_parse_attributes_by_type(info[_INFO_DATA]), names) if is_vxlan else None,
        addresses=frozenset(addresses),
    )


def _parse_vxlan_settings(fields: Mapping[int, bytes], names: Mapping[int, str]) -> VxlanSettings:
    local = fields.get(_VXLAN_LOCAL) or fields.get(_VXLAN_LOCAL6) or b""
    return VxlanSettings(
        _NUMBER.unpack(fields[_VXLAN_ID])[0],
        int.from_bytes(fields[_VXLAN_PORT]),
        _address(local) if local else "",
        _find_link_name(fields.get(_VXLAN_LINK), names),
        any(fields.get(_VXLAN_LEARNING, b"")),
    )


def _read_addresses_by_link() -> dict[int, set[str]]:
    """Return the addresses by link index, without the link-local ones that the kernel assigns to every link."""
    by_link: dict[int, set[str]] = {}
    for body in request_netlink_dump(PROTOCOL, _GET_ADDRESS, ADDRESS.pack(socket.AF_UNSPEC, 0, 0, 0, 0)):
        _, bits, _, scope, index = ADDRESS.unpack_from(body)
        if scope == LINK_SCOPE:
            continue
        fields = _parse_attributes_by_type(body[ADDRESS.size :])
        # On a point-to-point link, IFA_ADDRESS is the address of the other end.
        if (own := fields.get(_IFA_LOCAL) or fields.get(_IFA_ADDRESS)) is not None:
            by_link.setdefault(index, set()).add(f"{_address(own)}/{bits}")
    return by_link


def _read_overlay_routes(names: Mapping[int, str]) -> Iterator[Route]:
    for wanted in _FAMILIES:
        request = ROUTE.pack(wanted, 0, 0, 0, _MAIN_TABLE, ROUTE_PROTOCOL, 0, 0, 0)
        for body in request_netlink_dump(PROTOCOL, _GET_ROUTE, request):
            family, bits, _, _, table, protocol, _, kind, flags = ROUTE.unpack_from(body)
            if (family, table, protocol) != (wanted, _MAIN_TABLE, ROUTE_PROTOCOL):
                continue
            fields = _parse_attributes_by_type(body[ROUTE.size :])
            if _RTA_DESTINATION not in fields:
                continue
            link = "" if kind == _UNREACHABLE else _find_link_name(fields.get(_RTA_LINK), names) or ""
            gateway = _address(fields[_RTA_GATEWAY]) if _RTA_GATEWAY in fields else ""
            source = _address(fields[_RTA_SOURCE]) if _RTA_SOURCE in fields else ""
            yield Route(f"{_address(fields[_RTA_DESTINATION])}/{bits}", gateway, link, bool(flags & _ONLINK), source)


def _read_static_neighbours(link: int) -> Iterator[tuple[str, str]]:
    """Yield the IP address and MAC of each static neighbour entry of the link."""
    for family in _FAMILIES:
        request = NEIGHBOUR.pack(family, 0, 0, 0, 0, 0) + _encode_u32_attribute(_NDA_LINK, link)
        for state, mac, address in _dump_neighbour_entries(request, family, link):
            if state & PERMANENT:
                yield address, mac


def _read_fdb_entries(link: int) -> Iterator[tuple[str, str]]:
    """Yield the MAC and IP address of each forwarding database (FDB) entry of the link."""
    request = NEIGHBOUR.pack(BRIDGE_FAMILY, 0, link, 0, 0, 0)
    for _, mac, address in _dump_neighbour_entries(request, BRIDGE_FAMILY, link):
        yield mac, address


def _dump_neighbour_entries(request: bytes, wanted: int, link: int) -> Iterator[tuple[int, str, str]]:
    """Send a neighbour dump request, and yield the state, MAC and IP address of each entry of the link."""
    for body in request_netlink_dump(PROTOCOL, _GET_NEIGHBOUR, request):
        family, _, index, state, _, _ = NEIGHBOUR.unpack_from(body)
        fields = _parse_attributes_by_type(body[NEIGHBOUR.size :])
        if (family, index) == (wanted, link) and _NDA_DESTINATION in fields and _NDA_MAC in fields:
            yield state, fields[_NDA_MAC].hex(":"), _address(fields[_NDA_DESTINATION])


def _parse_attributes_by_type(data: bytes) -> dict[int, bytes]:
    return {kind & _TYPE_MASK: value for kind, value in parse_attributes(data)}


def _encode_u32_attribute(kind: int, value: int) -> bytes:
    return encode_attribute(kind, _NUMBER.pack(value))


def _find_link_name(index: bytes | None, names: Mapping[int, str]) -> str | None:
    return None if index is None else names.get(_NUMBER.unpack(index)[0])


def _address(packed: bytes) -> str:
    return socket.inet_ntop(socket.AF_INET if len(packed) == 4 else socket.AF_INET6, packed)


def _text(value: bytes) -> str:
    return value.rstrip(b"\0").decode(errors="replace")
