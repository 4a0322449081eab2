"""Finds the interface for a floating address, and probes its LAN for another machine that uses the address.

The probes contain none of this machine's addresses, so they do not change any neighbour's cache. They are ARP probes as
in RFC 5227, and neighbour solicitations as in the duplicate address detection of RFC 4862.
"""

import ipaddress
import socket
import struct
from collections.abc import Collection, Iterator

import psutil
import trio
from msgspec import Struct
from msgspec.structs import replace

from runtime.addresses.rpcs import ProbeRequest, ProbeResult
from runtime.network.packets import compute_checksum

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Subnet = ipaddress.IPv4Network | ipaddress.IPv6Network

_PROBE_COUNT, _PAUSE_S = 3, 0.5
_ARP, _IPV6 = 0x0806, 0x86DD
_ARP_PACKET = struct.Struct("!HHBBH6s4s6s4s")
_ETHERNET, _IPV4, _ARP_REQUEST = 1, 0x0800, 1
_IPV6_HEADER = struct.Struct("!IHBB16s16s")
_ICMPV6, _SOLICITATION, _ADVERTISEMENT = 58, 135, 136
_SOLICITED_NODES = ipaddress.IPv6Address("ff02::1:ff00:0").packed[:13]
_MAC_BYTES = 6


class NetworkInterface(Struct, frozen=True):
    """A network interface of this machine. `mac` is empty if it is not Ethernet, such as a tunnel."""

    name: str
    mac: bytes
    addresses: tuple[ipaddress.IPv4Interface | ipaddress.IPv6Interface, ...]

    def find_subnet(self, address: Address) -> Subnet | None:
        """Return the narrowest subnet that contains the address.

        Host addresses, such as floating ones, do not count.
        """
        subnets = (each.network for each in self.addresses if address in each.network)
        return min((each for each in subnets if each.num_addresses > 1), key=_count_addresses, default=None)


def _count_addresses(subnet: Subnet) -> int:
    return subnet.num_addresses


def read_network_interfaces() -> list[NetworkInterface]:
    """Return this machine's interfaces, sorted by name. Blocks briefly: run it in a thread."""
    macs: dict[str, bytes] = {}
    addresses: dict[str, list[ipaddress.IPv4Interface | ipaddress.IPv6Interface]] = {}
    for label, entries in psutil.net_if_addrs().items():
        name = label.partition(":")[0]
        of_link = addresses.setdefault(name, [])
        for entry in entries:
            if entry.family == psutil.AF_LINK:
                mac = bytes.fromhex(entry.address.replace(":", ""))
                macs[name] = mac if len(mac) == _MAC_BYTES and any(mac) else b""
            elif entry.netmask:
                bits = int(ipaddress.ip_address(entry.netmask)).bit_count()
                of_link.append(ipaddress.ip_interface(f"{entry.address.partition('%')[0]}/{bits}"))
    return [NetworkInterface(name, macs.get(name, b""), tuple(of_link)) for name, of_link in sorted(addresses.items())]


def choose_interface_for_address(
    links: Collection[NetworkInterface], address: str, interface: str | None
) -> NetworkInterface | None:
    """Return the link named `interface`, or else the one with the narrowest subnet that contains `address`."""
    if interface is not None:
        return next((link for link in links if link.name == interface), None)
    parsed = ipaddress.ip_address(address)
    sizes = {link: subnet.num_addresses for link in links if (subnet := link.find_subnet(parsed)) is not None}
    return min(sizes, key=sizes.__getitem__, default=None)


async def probe_for_address_conflict(request: ProbeRequest) -> ProbeResult:
    """Check whether this machine or another on its LAN has the address. Takes 1.5 s if nothing responds."""
    address = ipaddress.ip_address(request.address)
    links = await trio.to_thread.run_sync(read_network_interfaces)
    for own in links:
        if any(each.ip == address for each in own.addresses):
            return ProbeResult(interface=own.name, used_by=own.mac.hex(":"), is_own=True)
    link = choose_interface_for_address(links, request.address, request.interface)
    if link is None:
        missing = request.interface or "with a subnet that contains it"
        return ProbeResult(problem=f"the machine has no interface {missing}")
    subnet = link.find_subnet(address)
    result = ProbeResult(interface=link.name, subnet="" if subnet is None else str(subnet))
    for problem in _list_problems(link, subnet, address):
        return replace(result, problem=problem)
    # Without a carrier, probes are lost without an error.
    statistics = (await trio.to_thread.run_sync(psutil.net_if_stats)).get(link.name)
    if statistics is None or not statistics.isup:
        return replace(result, problem=f"cannot probe it, because {link.name} is down")
    try:
        return replace(result, used_by=await _send_probes(link, address))
    except OSError as error:
        return replace(result, problem=f"cannot probe it on {link.name}: {error.strerror}")


def _list_problems(link: NetworkInterface, subnet: Subnet | None, address: Address) -> Iterator[str]:
    if not link.mac:
        yield f"{link.name} is not an Ethernet interface, so an address cannot move on it"
    if subnet is not None and subnet.num_addresses > 2:
        if address == subnet.network_address:
            yield f"it is the address of the network {subnet} itself"
        if address.version == 4 and address == subnet.broadcast_address:
            yield f"it is the broadcast address of {subnet}"


async def _send_probes(link: NetworkInterface, address: Address) -> str:
    """Send probes and return the MAC address of a machine that claims `address`, or "". Raises OSError."""
    if address.version == 4:
        protocol, to, question = _ARP, b"\xff" * _MAC_BYTES, _make_arp_probe(link.mac, address.packed)
    else:
        protocol, to, question = (
            _IPV6,
            b"\x33\x33\xff" + address.packed[13:],
            _make_neighbour_solicitation(address.packed),
        )
    with trio.socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0) as wire:
        await wire.bind((link.name, protocol))
        for _ in range(_PROBE_COUNT):
            await wire.sendto(question, (link.name, protocol, 0, 0, to))
            with trio.move_on_after(_PAUSE_S):
                while True:
                    packet, sender = await wire.recvfrom(128)
                    if _packet_claims_address(packet, address):
                        return bytes(sender[4]).hex(":")
    return ""


def _make_arp_probe(mac: bytes, target: bytes) -> bytes:
    return _ARP_PACKET.pack(_ETHERNET, _IPV4, _MAC_BYTES, 4, _ARP_REQUEST, mac, bytes(4), bytes(_MAC_BYTES), target)


def _make_neighbour_solicitation(target: bytes) -> bytes:
    nobody, group = bytes(16), _SOLICITED_NODES + target[13:]
    message = bytearray(struct.pack("!BBHI16s", _SOLICITATION, 0, 0, 0, target))
    covered = nobody + group + struct.pack("!II", len(message), _ICMPV6) + message
    struct.pack_into("!H", message, 2, compute_checksum(covered))
    return _IPV6_HEADER.pack(6 << 28, len(message), _ICMPV6, 255, nobody, group) + message


def _packet_claims_address(packet: bytes, address: Address) -> bool:
    if address.version == 4:
        return len(packet) >= _ARP_PACKET.size and _ARP_PACKET.unpack_from(packet)[6] == address.packed
    message = packet[_IPV6_HEADER.size :]
    return message[8:24] == address.packed and (packet[6], message[0]) == (_ICMPV6, _ADVERTISEMENT)
