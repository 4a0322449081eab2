"""Parse the text of /proc/net/{tcp,udp}{,6} to find the ports in use on this machine. Does no I/O.

Layout: linux/Documentation/networking/proc_net_tcp.rst. Those files list listening TCP sockets before all others, so
parsing stops at the first socket in another state.
"""

import ipaddress
from collections.abc import Callable, Iterable, Iterator

from consensus.model.published_port import PublishedPort

_LISTEN, _UNCONNECTED = "0A", "07"
_WORD_DIGITS = 8
_ALL = ipaddress.IPv6Address("::")
"""The IPv6 wildcard address. As a bind address, it covers both IPv4 and IPv6."""


def _match_any_port(port: int) -> bool:
    return True


def parse_listening_tcp_ports(
    lines: Iterable[str], bind: str, matters: Callable[[int], bool] = _match_any_port
) -> Iterator[PublishedPort]:
    """Yield the listening TCP ports that conflict with binding to `bind`.

    `lines` are the lines of /proc/net/tcp or tcp6, without the header. Ports for which `matters` is false are skipped,
    which saves most of the work for them.
    """
    for line in lines:
        _, local, _, state, *_ = line.split()
        if state != _LISTEN:
            return
        if matters(int(local[-4:], 16)):
            yield from _yield_port_if_conflicting(local, bind, "tcp")


def parse_listening_udp_ports(
    lines: Iterable[str], bind: str, matters: Callable[[int], bool] = _match_any_port
) -> Iterator[PublishedPort]:
    """Yield the bound UDP ports that conflict with binding to `bind`, from the lines of /proc/net/udp or udp6."""
    for line in lines:
        _, local, _, state, *_ = line.split()
        if state == _UNCONNECTED and matters(int(local[-4:], 16)):
            yield from _yield_port_if_conflicting(local, bind, "udp")


def list_listeners(
    lines: Iterable[str], protocol: str
) -> Iterator[tuple[ipaddress.IPv4Address | ipaddress.IPv6Address, int, int]]:
    """Yield the address, port and inode of each listening socket. `lines` may come from several files."""
    for line in lines:
        _, local, _, state, _, _, _, _, _, inode, *_ = line.split()
        if state == (_LISTEN if protocol == "tcp" else _UNCONNECTED):
            address, port = local.split(":")
            yield _address(address), int(port, 16), int(inode)


def _yield_port_if_conflicting(local: str, bind: str, protocol: str) -> Iterator[PublishedPort]:
    """Yield the socket's port if its local address conflicts with binding to `bind`.

    A socket bound to one address leaves its port free on other addresses, but not on the wildcard address.
    """
    address, port = local.split(":")
    wanted, occupied = ipaddress.ip_address(bind), _address(address)
    if wanted == _ALL:
        yield PublishedPort(int(port, 16), protocol)
        return
    if isinstance(occupied, ipaddress.IPv6Address) and occupied.is_unspecified:
        # Most IPv6 wildcard sockets accept IPv4 connections, too.
        occupied = ipaddress.IPv4Address(0)
    if wanted.version != occupied.version:
        return
    if wanted == occupied or wanted.is_unspecified or occupied.is_unspecified:
        yield PublishedPort(int(port, 16), protocol)


def _address(digits: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Decode an address: 32-bit words in host byte order, which is little endian on all supported machines."""
    words = (bytes.fromhex(digits[i : i + _WORD_DIGITS])[::-1] for i in range(0, len(digits), _WORD_DIGITS))
    address = ipaddress.ip_address(b"".join(words))
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return mapped or address
