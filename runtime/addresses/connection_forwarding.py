"""Keeps a floating address's open TCP connections alive on the former holder after a handover.

The new holder forwards every packet that does not belong to one of its own connections to the former holder. The former
holder keeps the address on its loopback interface, suppresses ARP for it, and replies to the clients directly. The
kernel removes all of this after `LEASE_S`, so a daemon that dies does not leave a second holder behind. The functions
raise NftError or OSError.
"""

import ipaddress
import socket
import struct
from pathlib import Path

import trio

from runtime.addresses import interface_addresses
from runtime.addresses.keepalived_config import make_address_identifier
from runtime.addresses.vrrp_sources import VrrpSource
from runtime.network.netlink_dump import request_netlink_dump
from runtime.network.netlink_messages import NESTED, parse_attributes
from runtime.network.nft.nft import Nft

LEASE_S = 20
_SILENCE_S = LEASE_S + 10
"""ARP is suppressed for longer than the lease, because the kernel removes an expired address up to a few seconds
late.
"""
_AFTER_CONNTRACK = -190
# linux/netfilter/nfnetlink_conntrack.h, linux/netfilter/nf_conntrack_tcp.h
_NETLINK_NETFILTER, _GET_ENTRIES = 12, 1 << 8 | 1
_ORIGINAL_TARGET = {4: (1, 1, 2), 6: (1, 1, 4)}
_TCP_STATE = (4, 1, 1)
_OPEN_ENTRY_STATES = (b"\x02", b"\x03")
_OPEN_SOCKET_STATES = ("01", "03")


async def forward_to_former_holder(address: str, interface: str, former: str) -> None:
    """Forward packets of unknown connections to the former holder, at its own address `former`, for `LEASE_S`."""
    family, kind, hops = ("ip6", "ipv6_addr", "hoplimit") if ":" in address else ("ip", "ipv4_addr", "ttl")
    # The kernel decrements the hop count of duplicated packets, but does not stop at 0.
    rule = (
        f'iifname "{interface}" {family} daddr @leased {family} {hops} > 1 tcp flags & (syn | ack) != syn'
        f' ct state new,invalid dup to {ipaddress.ip_address(former)} device "{interface}" drop'
    )
    content = f"""
        set leased {{ type {kind}; flags timeout; elements = {{ {address} timeout {LEASE_S}s }}; }}
        chain arriving {{ type filter hook prerouting priority {_AFTER_CONNTRACK}; {rule}; }}
    """
    await _replace_nftables_table(family, address, content)


async def end_forwarding(address: str) -> None:
    await _replace_nftables_table("ip6" if ":" in address else "ip", address, None)


async def keep_on_loopback(address: str, site: VrrpSource) -> None:
    """Keep accepting packets for the address without announcing it, for `LEASE_S` from now."""
    # IPv6 needs no rules: it responds to neighbor solicitations only for addresses of the receiving interface.
    if ":" not in address:
        content = f"""
            set leased {{ type ipv4_addr; flags timeout; elements = {{ {address} timeout {_SILENCE_S}s }}; }}
            chain arriving {{ type filter hook input priority 0; arp daddr ip @leased arp operation request drop; }}
            chain leaving {{ type filter hook output priority 0; arp saddr ip @leased arp saddr ip set {site.source}; }}
        """
        await _replace_nftables_table("arp", address, content)
    await trio.to_thread.run_sync(interface_addresses.add_expiring_loopback_address, address, LEASE_S)


async def remove_from_loopback(address: str) -> None:
    await trio.to_thread.run_sync(interface_addresses.remove_address, address, interface_addresses.LOOPBACK)
    if ":" not in address:
        await _replace_nftables_table("arp", address, None)


async def _replace_nftables_table(family: str, address: str, content: str | None) -> None:
    table = f"table {family} hivemind_handover_{make_address_identifier(address)}"
    await Nft().run_script(f"{table}\ndelete {table}\n" + ("" if content is None else f"{table} {{{content}}}\n"))


def has_open_connections(address: str) -> bool:
    """Return whether this machine has an open TCP connection on the address, even one to a container. Blocks."""
    parsed = ipaddress.ip_address(address)
    return _has_socket(parsed) or _has_conntrack_entry(parsed)


def _has_socket(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    """Return whether /proc lists an open TCP socket on the address.

    See linux/Documentation/networking/proc_net_tcp.rst for the format.
    """
    forms = [address.packed, *([bytes(10) + b"\xff\xff" + address.packed] if address.version == 4 else [])]
    wanted = {"".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", form)) for form in forms}
    for path in Path("/proc/thread-self/net").glob("tcp*"):
        with path.open() as lines:
            for _, local, _, state, *_ in map(str.split, lines):
                if state in _OPEN_SOCKET_STATES and local.partition(":")[0] in wanted:
                    return True
    return False


def _has_conntrack_entry(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    header = struct.pack("!BBH", socket.AF_INET6 if address.version == 6 else socket.AF_INET, 0, 0)
    entries = (
        body[len(header) :]
        for body in request_netlink_dump(_NETLINK_NETFILTER, _GET_ENTRIES, header)
        if address.packed in body
    )
    return any(
        _read_nested_attribute(entry, _ORIGINAL_TARGET[address.version]) == address.packed
        and _read_nested_attribute(entry, _TCP_STATE) in _OPEN_ENTRY_STATES
        for entry in entries
    )


def _read_nested_attribute(data: bytes, path: tuple[int, ...]) -> bytes:
    """Return the value of a nested netlink attribute, or empty bytes if it is missing."""
    for wanted in path:
        data = next((value for kind, value in parse_attributes(data) if kind & ~NESTED == wanted), b"")
    return data
