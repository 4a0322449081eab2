"""Reads and changes the machine's IP addresses through rtnetlink(7).

All functions block briefly and raise OSError.
"""

import errno
import fcntl
import ipaddress
import os
import socket
import struct

from msgspec import Struct

from runtime.network import rtnetlink
from runtime.network.netlink_dump import request_netlink_dump
from runtime.network.netlink_messages import (
    ACKNOWLEDGE,
    ERROR,
    encode_attribute,
    encode_message,
    parse_attributes,
    parse_errno,
    parse_messages,
)

LOOPBACK = "lo"
# linux/rtnetlink.h, linux/netlink.h
_NEW_ADDRESS, _DELETE_ADDRESS, _GET_ADDRESS, _GET_ROUTE = 20, 21, 22, 26
_CREATE_OR_REPLACE = 0x500
_RTA_LINK, _RTA_GATEWAY, _RTA_PRIORITY = 4, 5, 6
_MAIN_TABLE, _HOST_SCOPE = 254, 254
# linux/if_addr.h
_IFA_ADDRESS, _IFA_LOCAL, _IFA_LIFETIMES = 1, 2, 6
_WITHOUT_DUPLICATE_CHECK, _TENTATIVE = 0x02, 0x40
_FOR_EVER = 0xFFFFFFFF
# linux/sockios.h, linux/if.h
_GET_FLAGS, _RUNNING = 0x8913, 0x40


class InterfaceAddress(Struct, frozen=True):
    """An IP address on one of this machine's interfaces.

    `ip` is `address` as a string, without the prefix length. It is precomputed because formatting is slow, and there is
    an interface for every container.
    """

    interface: str
    address: ipaddress.IPv4Interface | ipaddress.IPv6Interface
    ip: str

    @classmethod
    def make(cls, interface: str, address: ipaddress.IPv4Interface | ipaddress.IPv6Interface) -> InterfaceAddress:
        return cls(interface, address, str(address.ip))

    @property
    def is_host_address(self) -> bool:
        """Whether this is a host address (/32 or /128) without a subnet, as all floating addresses are."""
        return self.address.network.num_addresses == 1


def read_addresses() -> list[InterfaceAddress]:
    """Return this machine's usable addresses, with each interface's primary addresses first."""
    names, found = dict(socket.if_nameindex()), []
    for body in request_netlink_dump(
        rtnetlink.PROTOCOL, _GET_ADDRESS, rtnetlink.ADDRESS.pack(socket.AF_UNSPEC, 0, 0, 0, 0)
    ):
        family, bits, flags, _, index = rtnetlink.ADDRESS.unpack_from(body)
        fields = dict(parse_attributes(body[rtnetlink.ADDRESS.size :]))
        if family in (socket.AF_INET, socket.AF_INET6) and index in names and not flags & _TENTATIVE:
            packed = fields.get(_IFA_LOCAL) or fields[_IFA_ADDRESS]
            found.append(InterfaceAddress.make(names[index], ipaddress.ip_interface((packed, bits))))
    return found


def has_carrier(interface: str) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        answer = fcntl.ioctl(any_socket, _GET_FLAGS, interface.encode().ljust(40, b"\0"))
    return bool(struct.unpack_from("=H", answer, 16)[0] & _RUNNING)


def find_gateway(interface: str, *, ipv6: bool) -> str | None:
    """Return the gateway of the preferred default route through `interface`, or None."""
    family, index, found = socket.AF_INET6 if ipv6 else socket.AF_INET, socket.if_nametoindex(interface), []
    for body in request_netlink_dump(
        rtnetlink.PROTOCOL, _GET_ROUTE, rtnetlink.ROUTE.pack(family, 0, 0, 0, 0, 0, 0, 0, 0)
    ):
        _, bits, _, _, table, *_ = rtnetlink.ROUTE.unpack_from(body)
        if bits == 0 and table == _MAIN_TABLE:
            fields = dict(parse_attributes(body[rtnetlink.ROUTE.size :]))
            if fields.get(_RTA_LINK) == struct.pack("=I", index) and _RTA_GATEWAY in fields:
                (metric,) = struct.unpack("=I", fields.get(_RTA_PRIORITY, bytes(4)))
                found.append((metric, socket.inet_ntop(family, fields[_RTA_GATEWAY])))
    return min(found)[1] if found else None


def add_address(address: str, interface: str, lifetime_s: int = _FOR_EVER) -> None:
    """Add a host address (/32 or /128) to the interface. The kernel never uses it as a source address."""
    lifetimes = encode_attribute(_IFA_LIFETIMES, struct.pack("=4I", 0, lifetime_s, 0, 0))
    _send_netlink_request(_NEW_ADDRESS, _encode_address_message(address, interface) + lifetimes, _CREATE_OR_REPLACE)


def add_expiring_loopback_address(address: str, lifetime_s: int) -> None:
    """Add the address to the loopback interface for `lifetime_s`. It is never used as a source address."""
    add_address(address, LOOPBACK, lifetime_s)


def remove_address(address: str, interface: str) -> None:
    """Remove a host address if present. The same address with a subnet is the machine's own, and is kept."""
    try:
        _send_netlink_request(_DELETE_ADDRESS, _encode_address_message(address, interface))
    except OSError as error:
        if error.errno != errno.EADDRNOTAVAIL:
            raise


def _encode_address_message(address: str, interface: str) -> bytes:
    parsed = ipaddress.ip_address(address)
    family = socket.AF_INET6 if parsed.version == 6 else socket.AF_INET
    index = socket.if_nametoindex(interface)
    header = rtnetlink.ADDRESS.pack(family, parsed.max_prefixlen, _WITHOUT_DUPLICATE_CHECK, _HOST_SCOPE, index)
    # Only with IFA_ADDRESS does a deletion compare the prefix length.
    return header + encode_attribute(_IFA_LOCAL, parsed.packed) + encode_attribute(_IFA_ADDRESS, parsed.packed)


def _send_netlink_request(kind: int, body: bytes, flags: int = 0) -> None:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, rtnetlink.PROTOCOL) as kernel:
        kernel.send(encode_message(kind, body, ACKNOWLEDGE | flags))
        for answer_kind, answer in parse_messages(kernel.recv(8192)):
            if answer_kind == ERROR and (code := parse_errno(answer)):
                raise OSError(code, os.strerror(code))
