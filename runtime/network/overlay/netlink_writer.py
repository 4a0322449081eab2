"""Change the kernel's links, addresses, routes, and neighbour and forwarding entries through pyroute2.

All functions block, so run them in a thread. They raise OverlayError, whose message names the change that failed.

pyroute2 is imported on first use, and only by the package's own name. Its modules import each other, so two threads
that began with different ones would fail.
"""

import errno
import socket
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, assert_never

lazy from pyroute2 import IPRoute, NetlinkError

from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.kernel_changes import (
    AddAddress,
    AddBridge,
    AddForwarding,
    AddRoute,
    AddVxlan,
    DeleteForwarding,
    DeleteLink,
    DeleteNeighbour,
    DeleteRoute,
    NetlinkChange,
    SetLink,
    SetMac,
    SetNeighbour,
)
from runtime.network.overlay.kernel_state import ROUTE_PROTOCOL, Route
from runtime.network.overlay.plan import BRIDGE

_RTNH_F_ONLINK = 4
_NUD_PERMANENT = 0x80
_NTF_SELF = 2
_MAIN_TABLE = 254
_IFA_F_NODAD = 2
_LAST_RESORT = 0xF0000000
_NO_NAMESPACE_ID = 0xFFFFFFFF
_EXISTS = (errno.EEXIST,)
_UNSUPPORTED = (errno.EOPNOTSUPP, errno.ENOTSUP)
_GONE = (errno.ENOENT, errno.ENODEV, errno.ESRCH, errno.EADDRNOTAVAIL)


@contextmanager
def _netlink(action: str) -> Iterator[Any]:
    """Yield a netlink connection to the kernel. `action` describes the attempted operation in error messages."""
    try:
        with IPRoute() as kernel:
            yield kernel
    except NetlinkError as error:
        raise OverlayError(f"cannot {action}: {error.args[-1]}") from error
    except OSError as error:
        raise OverlayError(f"cannot {action}: {error}") from error


def apply(changes: Iterable[NetlinkChange]) -> None:
    """Apply the changes in order. Adding something that exists, or deleting something that does not, succeeds."""
    for change in changes:
        with _netlink(_describe_change(change)) as kernel:
            _apply_idempotently(kernel, change)


def _describe_change(change: NetlinkChange) -> str:
    fields = " ".join(str(getattr(change, name)) for name in change.__struct_fields__)
    return f"{type(change).__name__} {fields}"


def _apply_idempotently(kernel: Any, change: NetlinkChange) -> None:
    try:
        _apply(kernel, change)
    except NetlinkError as error:
        is_deletion = isinstance(change, DeleteLink | DeleteRoute | DeleteNeighbour | DeleteForwarding)
        if error.code not in (_GONE if is_deletion else _EXISTS):
            raise


def _apply(kernel: Any, change: NetlinkChange) -> None:
    match change:
        case AddBridge(name, mtu, mac):
            kernel.link("add", ifname=name, kind="bridge", address=mac, mtu=mtu)
        case AddVxlan(name, mtu, mac, vni, port, local, underlay):
            local_field = "vxlan_local6" if ":" in local else "vxlan_local"
            kernel.link(
                "add",
                ifname=name,
                kind="vxlan",
                address=mac,
                mtu=mtu,
                vxlan_id=vni,
                vxlan_port=port,
                vxlan_link=0 if underlay is None else _get_link_index(kernel, underlay),
                vxlan_learning=0,
                # RFC 7348 §5: not needed, since the inner packet has a checksum of its own.
                vxlan_udp_csum=0,
                **{local_field: local},
            )
        case DeleteLink(name):
            kernel.link("del", index=_get_link_index(kernel, name))
        case SetLink(name, mtu):
            kernel.link("set", index=_get_link_index(kernel, name), mtu=mtu, state="up")
        case SetMac(link, mac):
            kernel.link("set", index=_get_link_index(kernel, link), address=mac)
        case AddAddress(link, address):
            bare, _, bits = address.partition("/")
            fields = {"address": bare, "prefixlen": int(bits), "family": _get_address_family(bare)}
            # The address is unique. Checking this (duplicate address detection) never ends on a bridge without ports.
            flags = {"flags": _IFA_F_NODAD} if _get_address_family(bare) == socket.AF_INET6 else {}
            kernel.addr("add", index=_get_link_index(kernel, link), **fields, **flags)
        case AddRoute(route):
            kernel.route("replace", **_make_route_arguments(kernel, route))
        case DeleteRoute(route):
            kernel.route("del", **_make_route_arguments(kernel, route))
        case SetNeighbour(link, address, mac):
            index = _get_link_index(kernel, link)
            family = _get_address_family(address)
            kernel.neigh("replace", family=family, dst=address, lladdr=mac, ifindex=index, state=_NUD_PERMANENT)
        case DeleteNeighbour(link, address):
            kernel.neigh("del", family=_get_address_family(address), dst=address, ifindex=_get_link_index(kernel, link))
        case AddForwarding(link, mac, address):
            index = _get_link_index(kernel, link)
            kernel.fdb("replace", ifindex=index, lladdr=mac, dst=address, state=_NUD_PERMANENT, flags=_NTF_SELF)
        case DeleteForwarding(link, mac, address):
            kernel.fdb("del", ifindex=_get_link_index(kernel, link), lladdr=mac, dst=address, flags=_NTF_SELF)
        case _:
            assert_never(change)


def _get_link_index(kernel: Any, name: str) -> int:
    found: list[int] = kernel.link_lookup(ifname=name)
    if not found:
        raise OSError(errno.ENODEV, f"there is no link {name}")
    return found[0]


def _get_address_family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _make_route_arguments(kernel: Any, route: Route) -> dict[str, Any]:
    family = _get_address_family(route.subnet)
    fields: dict[str, Any] = {"family": family, "dst": route.subnet, "proto": ROUTE_PROTOCOL, "table": _MAIN_TABLE}
    if not route.link:
        return {**fields, "type": "unreachable", "priority": _LAST_RESORT}
    fields["oif"] = _get_link_index(kernel, route.link)
    if route.source:
        fields["prefsrc"] = route.source
    if route.via:
        fields["gateway"] = route.via
    elif family == socket.AF_INET:
        fields["scope"] = "link"
    return {**fields, "flags": _RTNH_F_ONLINK} if route.onlink else fields


def add_wireguard(name: str) -> bool:
    """Add a WireGuard interface. Returns False if the kernel does not support WireGuard."""
    with _netlink(f"add the WireGuard interface {name}") as kernel:
        try:
            kernel.link("add", ifname=name, kind="wireguard")
        except NetlinkError as error:
            if error.code in _UNSUPPORTED:
                return False
            if error.code not in _EXISTS:
                raise
    return True


def reattach_containers(pids: Iterable[int]) -> int:
    """Reattach the veth links of containers to the bridge, and return how many were attached.

    `pids` are the containers' main processes. A link belongs to a container if its other end is in the container's
    network namespace; the link's name does not reveal that.
    """
    attached = 0
    with _netlink(f"connect containers to {BRIDGE}") as kernel:
        bridge = _get_link_index(kernel, BRIDGE)
        namespaces = set()
        for pid in pids:
            namespaces.add(kernel.get_netnsid(pid=pid)["nsid"])
        namespaces.discard(_NO_NAMESPACE_ID)
        for link in kernel.get_links():
            info = link.get("linkinfo")
            if info is None or info.get("kind") != "veth" or link.get("master"):
                continue
            if link.get("link_netnsid") in namespaces:
                kernel.link("set", index=link["index"], master=bridge, state="up")
                attached += 1
    return attached
