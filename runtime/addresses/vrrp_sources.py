"""Chooses the interface, VRRP source address and VRRP peers for each floating address on this machine."""

import ipaddress
from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec import Struct

from consensus.model.floating_address import FloatingAddress
from consensus.model.node import Node
from runtime.addresses.conflict_probe import NetworkInterface, choose_interface_for_address
from runtime.addresses.interface_addresses import LOOPBACK, InterfaceAddress
from runtime.addresses.keepalived_config import VrrpInstance

MAX_FORMER_PEERS = 16


class VrrpSource(Struct, frozen=True):
    """The interface for a floating address, and the node's own address from which it sends VRRP there."""

    interface: str
    source: str


def choose_vrrp_source(
    row: FloatingAddress, own: Sequence[InterfaceAddress], advertised: str, floating: Collection[str]
) -> VrrpSource | None:
    """Return the interface and source address for the floating address `row`, or None if none fits.

    Args:
        advertised: the address at which the other nodes reach this node.
        floating: all floating addresses, none of which may be used as a source.
    """
    wanted = ipaddress.ip_address(row.address)
    usable: dict[str, list[ipaddress.IPv4Interface | ipaddress.IPv6Interface]] = {}
    for each in own:
        if each.address.version == wanted.version and each.interface != LOOPBACK and each.ip not in floating:
            usable.setdefault(each.interface, []).append(each.address)
    links = [NetworkInterface(name, b"", tuple(usable[name])) for name in sorted(usable)]
    link = choose_interface_for_address(links, row.address, row.interface)
    if link is None:
        return None

    def rank(each: ipaddress.IPv4Interface | ipaddress.IPv6Interface) -> tuple[bool, bool, bool]:
        # Prefer link-local: global IPv6 addresses change with the provider's prefix and with privacy extensions.
        is_lasting = each.version == 6 and each.ip.is_link_local
        return str(each.ip) == advertised, is_lasting, wanted in each.network

    return VrrpSource(link.name, str(max(link.addresses, key=rank).ip))


def list_vrrp_peer_addresses(
    address: str,
    site: VrrpSource,
    others: Iterable[Node],
    told: Mapping[str, Mapping[str, str]],
    own: Sequence[InterfaceAddress],
) -> tuple[str, ...]:
    """Return the VRRP source addresses of the other candidates.

    Args:
        told: the source addresses that nodes have reported, by node id and floating address. For a node that has
            reported none, its advertised address is used if that is in a subnet of the interface in `site`.
    """
    version = ipaddress.ip_address(address).version
    subnets = [each.address.network for each in own if each.interface == site.interface]
    peers = set[str]()
    for node in others:
        source = _parse_ip_address(told.get(node.id, {}).get(address, ""))
        if source is None and (advertised := _parse_ip_address(node.facts.address)) is not None:
            source = advertised if any(advertised in subnet for subnet in subnets) else None
        if source is not None and source.version == version:
            peers.add(str(source))
    return tuple(sorted(peers - {site.source}))


def add_former_peers(peers: tuple[str, ...], site: VrrpSource, before: VrrpInstance | None) -> tuple[str, ...]:
    """Return the VRRP `peers`, extended by the most recent former peers from the previous VRRP instance, `before`.

    Former peers are added only if that instance was on the same interface.

    A node that stops being a candidate while its daemon is down still runs keepalived, which would claim the address as
    soon as it stopped hearing adverts.
    """
    if before is None or before.interface != site.interface:
        return peers
    former = [each for each in before.peers if each not in peers and each != site.source]
    return (*peers, *former[:MAX_FORMER_PEERS])


def _parse_ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse an IP address, or return None for a host name. A zone is dropped, since it may be any text."""
    try:
        return ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return None


def find_held_address(address: str, own: Iterable[InterfaceAddress]) -> InterfaceAddress | None:
    """Return this machine's entry for the address if it is reachable from the LAN, otherwise None.

    An address on the loopback interface does not count, because it only serves existing connections.
    """
    return next((each for each in own if each.ip == address and each.interface != LOOPBACK), None)
