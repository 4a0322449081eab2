"""Detects the address to advertise to other nodes when the settings do not specify one."""

import ipaddress
import socket
from pathlib import Path

import psutil
import structlog
import trio

log = structlog.get_logger()

LOOPBACK = "127.0.0.1"
_NETWORK_TIMEOUT_S = 60.0
"""How long to wait for the network at boot.

Switches that run the spanning tree protocol start forwarding packets only after 30 s.
"""
_POLL_S = 1.0


def own_address(bind: str) -> str:
    """Return the address to advertise for the bind address `bind`.

    A specific address is returned unchanged. For 0.0.0.0 and ::, return this machine's address on its default route,
    without sending a packet. If there is no default route, as in air-gapped networks, return the first address of a
    network card, or else the loopback address.
    """
    if not ipaddress.ip_address(bind).is_unspecified:
        return bind
    routes = {socket.AF_INET: "192.0.2.1"} | ({socket.AF_INET6: "2001:db8::1"} if ":" in bind else {})
    for family, elsewhere in routes.items():
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            try:
                probe.connect((elsewhere, 9))
            except OSError:
                continue
            return str(probe.getsockname()[0])
    return find_physical_address({*routes}) or LOOPBACK


def find_interface_with_address(address: str) -> str | None:
    """Return the name of the network interface that has `address`, or None if none has it, as behind NAT."""
    for name, addresses in psutil.net_if_addrs().items():
        if any(each.address.partition("%")[0] == address for each in addresses):
            # Secondary addresses may have a label, such as eth0:1.
            return name.partition(":")[0]
    return None


def find_physical_address(families: set[int], interfaces: Path = Path("/sys/class/net")) -> str:
    """Return the first address of a physical network card that is not link-local, or "" if there is none."""
    for name, addresses in psutil.net_if_addrs().items():
        for address in addresses:
            if address.family in families and _is_physical_interface(interfaces / name):
                found = ipaddress.ip_address(address.address.partition("%")[0])
                if not found.is_link_local:
                    return str(found)
    return ""


def _is_physical_interface(interface: Path) -> bool:
    """Return whether the interface is a physical network card, or a bridge, bond or VLAN on top of one.

    The virtual interfaces of container engines do not count.
    """
    return (interface / "device").exists() or any(map(_is_physical_interface, interface.glob("lower_*")))


async def await_network(bind: str, before: str) -> None:
    """Wait up to `_NETWORK_TIMEOUT_S` for the machine to get a non-loopback address.

    `before` is the node's previous address.

    Services may start before the network is up: Debian's installer configures interfaces as `allow-hotplug`, so
    ifupdown does not wait for DHCP. If the node advertised its loopback address, the other nodes could not reach it.
    """
    address = own_address(bind)
    if address != LOOPBACK or bind == LOOPBACK:
        return
    log.warning("network_missing", address_before=before, waits_s=_NETWORK_TIMEOUT_S)
    with trio.move_on_after(_NETWORK_TIMEOUT_S):
        while address == LOOPBACK:
            await trio.sleep(_POLL_S)
            address = own_address(bind)
