"""Determines the proxy's listen addresses, and checks whether its ports are free on them."""

import socket
from collections.abc import Iterable
from pathlib import Path

from runtime.network.tcp_proxy import IP_FREEBIND

_ALL = ("0.0.0.0", "::")
_IPV6_ADDRESSES = Path("/proc/net/if_inet6")


def expand_bind_address(bind: str) -> tuple[str, ...]:
    """Expand `bind` to listen addresses. ``0.0.0.0`` and ``::`` both mean all IPv4 and IPv6 addresses."""
    if bind not in _ALL:
        return (bind,)
    has_ipv6 = _IPV6_ADDRESSES.exists() and bool(_IPV6_ADDRESSES.read_text())
    return _ALL if has_ipv6 else _ALL[:1]


def check_port_free(addresses: Iterable[str], port: int) -> None:
    """Raise OSError if the port cannot be opened exclusively, even if its current owner allows sharing."""
    for address in addresses:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if ":" in address:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            probe.bind((address, port))
            probe.listen(1)


def check_port_shareable(address: str, port: int) -> None:
    """Raise OSError unless HAProxy can bind the port on a floating address, which it may have bound already."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM) as probe:
        for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
            probe.setsockopt(socket.SOL_SOCKET, option, 1)
        probe.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        # Do not listen, because this socket would receive a share of HAProxy's connections.
        probe.bind((address, port))
