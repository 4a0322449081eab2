"""Read the kernel's connection tracking (conntrack) entries, and delete those whose backend is gone or stopping.

NAT rules apply only to the first packet of a connection. A UDP client that keeps using one socket therefore keeps
sending to the backend of its first datagram, even after that backend is gone. Once its entry is deleted, the client's
next datagram gets a new backend.

The entries are also read to find the original port of a datagram that was redirected to the userspace proxy, to
read a connection's mark, and to list the TCP connections that pass through this machine.

Message layouts: linux/netfilter/nfnetlink_conntrack.h; for the filter's flags, net/netfilter/nf_internals.h.
"""

import errno
import ipaddress
import os
import socket
import struct
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from itertools import chain

from msgspec import Struct

from runtime.network.all_ports_routes import SAME_PORT
from runtime.network.frontends import Frontend, PortGroup, first_port, port_address, port_number
from runtime.network.netlink_dump import request_netlink_dump
from runtime.network.netlink_messages import (
    ACKNOWLEDGE,
    ERROR,
    NESTED,
    encode_attribute,
    encode_message,
    encode_nested_attribute,
    parse_attributes,
    parse_errno,
    parse_messages,
)
from runtime.network.nft.errors import NftError
from runtime.network.nft.load_balancing import LocalOverlayConfig, is_address_in_ranges
from runtime.network.nft.udp_backends import Endpoint

_NETLINK_NETFILTER = 12
_GET, _DELETE = 1 << 8 | 1, 1 << 8 | 2
_FAMILY_HEADER, _FAMILY_HEADER6 = (struct.pack("!BBH", each, 0, 0) for each in (socket.AF_INET, socket.AF_INET6))
_ORIGINAL, _REPLY, _MARK, _FILTER = 1, 2, 8, 25
_ORIGINAL_FLAGS, _REPLY_FLAGS = 1, 2
_ADDRESSES, _PROTOCOL = 1, 2
_SOURCE, _TARGET, _SOURCE6, _TARGET6 = 1, 2, 3, 4
_NUMBER, _SOURCE_PORT, _TARGET_PORT = 1, 2, 3
_BY_SOURCE, _BY_TARGET, _BY_PROTOCOL, _BY_TARGET_PORT = 1 << 0, 1 << 1, 1 << 3, 1 << 5
_PROTOCOL_INFO, _TCP_INFO, _TCP_STATE = 4, 1, 1
_SYN_SENT = 1
_OPEN_STATES = range(_SYN_SENT, 6)
"""The TCP states that count as open, from SYN_SENT to CLOSE_WAIT (nf_conntrack_tcp.h). CLOSE_WAIT is included because
the side that has closed may still wait for the other.
"""
_CLOSED_STATES = (7, 8)
"""TIME_WAIT and CLOSE, in which a new connection from the same port replaces the entry."""
_READ_BYTES = 8192
_UDP = encode_attribute(_NUMBER, bytes([socket.IPPROTO_UDP]))
_MAX_FILTERED_DUMPS = 16
"""The maximum number of filtered dumps. The kernel walks its whole table for each, so beyond this, one dump of all UDP
entries is faster.
"""


def delete_stale_udp_entries(
    frontends: Mapping[Frontend, Set[Endpoint]], overlay: LocalOverlayConfig, opened: Iterable[Frontend] = ()
) -> int:
    """Delete the entries of UDP frontends that point to none of their current backends, and return the count.

    This also deletes the entries of clients that sent to the published ports `opened` before those ports had a rule.
    Such clients would otherwise stay with the userspace proxy, which hides their addresses.

    Blocks briefly: run it in a thread. Raises NftError.
    """
    return _delete_all(
        _FAMILY_HEADER, chain(_find_stale_entries(frontends, overlay), _find_entries_without_nat(opened))
    )


def delete_stale_udp6_entries(frontends: Mapping[Frontend, Set[Endpoint]], subnet: str) -> int:
    """Delete the stale conntrack entries of IPv6 UDP clients of `host`-mode ports, and return the count.

    An entry is stale if it points to no current backend.

    `subnet` is this node's container subnet.
    """
    return _delete_all(_FAMILY_HEADER6, _find_stale_entries6(frontends, ipaddress.IPv6Network(subnet)))


def _delete_all(header: bytes, tuples: Iterable[bytes], direction: int = _ORIGINAL) -> int:
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, _NETLINK_NETFILTER) as kernel:
            return sum(_delete(kernel, header + encode_attribute(direction | NESTED, each)) for each in list(tuples))
    except OSError as error:
        raise NftError(f"stale connection tracking entries cannot be deleted: {error.strerror}") from error


class TcpFlow(Struct, frozen=True):
    """A tracked TCP connection from `client` to `server`, which this machine's rules have forwarded to `backend`.

    `client_at_backend` is the client's address as the backend sees it. `is_answered` is false until the SYN has been
    answered.
    """

    client: Endpoint
    server: Endpoint
    backend: Endpoint
    client_at_backend: Endpoint
    is_answered: bool


def list_tcp_flows(is_ipv6: bool, *, mentioning: Collection[bytes]) -> list[TcpFlow]:
    """Return the connections that are open or being opened. Blocks: run it in a thread. Raises OSError.

    Args:
        mentioning: address prefixes, as bytes. Entries that contain none of them are skipped, because decoding is slow.
    """
    return _list_flows(_FAMILY_HEADER6 if is_ipv6 else _FAMILY_HEADER, b"", mentioning, _OPEN_STATES)


def delete_closed_tcp_flows(backend: str) -> int:
    """Delete the entries of closed connections that were forwarded to the address `backend`, and return their number.

    When a container stops, Docker lists the entries with its address, and then deletes each by its client and server.
    If a client reuses its port between those two steps, Docker deletes the entry of the client's new connection to
    another backend, and that connection hangs. Deleting the closed entries beforehand avoids this. The entry's ID does
    not prevent this, because the kernel derives it from the key and a reused memory address.

    Blocks: run it in a thread. Raises NftError.
    """
    address = ipaddress.ip_address(backend)
    header, filter_ = _FAMILY_HEADER6, b""
    # The kernel's filter inverts its comparison of IPv6 addresses in some versions.
    if address.version == 4:
        reply = encode_nested_attribute(
            _REPLY, encode_nested_attribute(_ADDRESSES, encode_attribute(_SOURCE, address.packed))
        )
        flags = encode_nested_attribute(_FILTER, encode_attribute(_REPLY_FLAGS, struct.pack("=I", _BY_SOURCE)))
        header, filter_ = _FAMILY_HEADER, reply + flags
    try:
        flows = _list_flows(header, filter_, [address.packed], _CLOSED_STATES)
    except OSError as error:
        raise NftError(f"connection tracking entries cannot be read: {error.strerror}") from error
    translated = [flow for flow in flows if flow.backend[0] == str(address) and flow.backend != flow.server]
    delete_tcp_flows(translated)
    return len(translated)


def _list_flows(header: bytes, filter_: bytes, mentioning: Collection[bytes], states: Collection[int]) -> list[TcpFlow]:
    flows = []
    for body in request_netlink_dump(_NETLINK_NETFILTER, _GET, header + filter_):
        if any(part in body for part in mentioning):
            entry = _parse_attributes_by_type(body[len(header) :])
            state = _parse_attributes_by_type(
                _parse_attributes_by_type(entry.get(_PROTOCOL_INFO, b"")).get(_TCP_INFO, b"")
            ).get(_TCP_STATE)
            if state is not None and state[0] in states:
                original, reply = _source_and_target(entry[_ORIGINAL]), _source_and_target(entry[_REPLY])
                flows.append(TcpFlow(*original, *reply, is_answered=state[0] != _SYN_SENT))
    return flows


def delete_tcp_flows(flows: Collection[TcpFlow]) -> None:
    """Delete the entries of `flows`, so that their next packets go through the NAT rules again.

    Entries are looked up by their backend side, because a client that has since got another backend would hang if its
    new entry were deleted. Blocks. Raises NftError.
    """
    for header, family in ((_FAMILY_HEADER, socket.AF_INET), (_FAMILY_HEADER6, socket.AF_INET6)):
        of_family = (flow for flow in flows if (":" in flow.client[0]) is (family == socket.AF_INET6))
        _delete_all(header, (_encode_tuple("tcp", flow.backend, flow.client_at_backend) for flow in of_family), _REPLY)


def _encode_tuple(protocol: str, source: Endpoint, target: Endpoint) -> bytes:
    source_kind, target_kind = (_SOURCE6, _TARGET6) if ":" in source[0] else (_SOURCE, _TARGET)
    return encode_nested_attribute(
        _ADDRESSES,
        encode_attribute(source_kind, ipaddress.ip_address(source[0]).packed),
        encode_attribute(target_kind, ipaddress.ip_address(target[0]).packed),
    ) + encode_nested_attribute(
        _PROTOCOL,
        encode_attribute(_NUMBER, bytes([socket.IPPROTO_TCP if protocol == "tcp" else socket.IPPROTO_UDP])),
        encode_attribute(_SOURCE_PORT, source[1].to_bytes(2)),
        encode_attribute(_TARGET_PORT, target[1].to_bytes(2)),
    )


def look_up_original_udp_port(client: Endpoint, proxy: Endpoint) -> int:
    """Return the port that a UDP client sent to before the kernel redirected it to `proxy`. Raises OSError.

    UDP sockets have no SO_ORIGINAL_DST.
    """
    _, target = _source_and_target(_look_up_entry("udp", client, proxy)[_ORIGINAL])
    return target[1]


def look_up_mark(protocol: str, client: Endpoint, server: Endpoint) -> int:
    """Return the mark of the connection from `client` to the local socket at `server`. Raises OSError."""
    return int.from_bytes(_look_up_entry(protocol, client, server).get(_MARK, b""))


def _look_up_entry(protocol: str, client: Endpoint, server: Endpoint) -> dict[int, bytes]:
    """Return the attributes of one entry. The kernel responds before `send` returns, so this does not block."""
    header = _FAMILY_HEADER6 if ":" in client[0] else _FAMILY_HEADER
    reply = encode_nested_attribute(_REPLY, _encode_tuple(protocol, server, client))
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, _NETLINK_NETFILTER) as kernel:
        kernel.send(encode_message(_GET, header + reply))
        kind, body = next(parse_messages(kernel.recv(_READ_BYTES)))
    if kind == ERROR:
        raise OSError(parse_errno(body), os.strerror(parse_errno(body)))
    return _parse_attributes_by_type(body[len(header) :])


def _find_stale_entries(frontends: Mapping[Frontend, Set[Endpoint]], overlay: LocalOverlayConfig) -> Iterator[bytes]:
    """Yield the original-direction tuple of each stale entry, in the encoding by which the kernel identifies it."""
    frontends_at = _index_frontends_by_endpoint(frontends)
    for entry in _list_udp_entries_for_targets(frontends_at):
        _, target = _source_and_target(entry[_ORIGINAL])
        backend, _ = _source_and_target(entry[_REPLY])
        if backend == target:
            # No rule replaced the destination.
            continue
        found = frontends_at.get(target, [])
        if not found and backend[1] == target[1]:
            # If the port differs, the entry belongs to a declared port, which may be forwarded to the proxy.
            found = frontends_at.get((target[0], SAME_PORT), [])
        # The same port may be published by other programs, such as Docker, or belong to a virtual address.
        at_any = frontends_at.get(("", target[1]))
        if (
            at_any
            and is_address_in_ranges(backend[0], overlay.ranges)
            and not is_address_in_ranges(target[0], (overlay.service_range,))
        ):
            found = [*found, *at_any]
        if found and not any(
            _is_current_backend(frontend, frontends[frontend], target[1], backend) for frontend in found
        ):
            yield entry[_ORIGINAL]


def _find_entries_without_nat(frontends: Iterable[Frontend]) -> Iterator[bytes]:
    """Yield the original-direction tuples of the entries for this machine's `frontends` that no NAT rule changed."""
    targets = _index_frontends_by_endpoint(frontends)
    for entry in _list_udp_entries_for_targets(targets):
        client, target = _source_and_target(entry[_ORIGINAL])
        is_asked = target in targets or ("", target[1]) in targets
        if is_asked and _source_and_target(entry[_REPLY]) == (target, client) and _is_own_address(target[0]):
            yield entry[_ORIGINAL]


def _find_stale_entries6(frontends: Mapping[Frontend, Set[Endpoint]], subnet: ipaddress.IPv6Network) -> Iterator[bytes]:
    """Yield the tuples of IPv6 entries that point to a former replica, or to the proxy although a rule now exists."""
    frontends_at = _index_frontends_by_endpoint(frontends)
    for entry in _dump_udp_entries(None, _FAMILY_HEADER6):
        client, target = _source_and_target(entry[_ORIGINAL])
        backend, answered = _source_and_target(entry[_REPLY])
        found = [*frontends_at.get(target, ()), *frontends_at.get(("", target[1]), ())]
        if backend == target:
            is_stale = answered == client and any(frontends[each] for each in found) and _is_own_address(target[0])
        else:
            is_led = any(_is_current_backend(each, frontends[each], target[1], backend) for each in found)
            is_stale = bool(found) and not is_led and ipaddress.IPv6Address(backend[0]) in subnet
        if is_stale:
            yield entry[_ORIGINAL]


def _is_own_address(address: str) -> bool:
    """Return whether this machine has `address`. False for link-local IPv6 addresses, which no rule forwards."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError as error:
            if error.errno not in (errno.EADDRNOTAVAIL, errno.EINVAL):
                raise
            return False
    return True


def _index_frontends_by_endpoint(frontends: Iterable[Frontend]) -> dict[Endpoint, list[Frontend]]:
    """Index frontends by address ("" for any) and port.

    A port maps to several frontends if it has moved from one frontend to another.
    """
    frontends_at: dict[Endpoint, list[Frontend]] = {}
    for frontend in frontends:
        first = first_port(frontend)
        for number in frontend.numbers if isinstance(frontend, PortGroup) else (port_number(first),):
            frontends_at.setdefault((port_address(first), number), []).append(frontend)
    return frontends_at


def _list_udp_entries_for_targets(targets: Collection[Endpoint]) -> Iterator[dict[int, bytes]]:
    """Yield the UDP entries for `targets`, and possibly others."""
    filters: Iterable[Endpoint | None] = targets if len(targets) <= _MAX_FILTERED_DUMPS else (None,)
    return (entry for filter_ in filters for entry in _dump_udp_entries(filter_))


def _is_current_backend(frontend: Frontend, backends: Set[Endpoint], port: int, backend: Endpoint) -> bool:
    """Return whether `backend` is a current backend for `port` of the frontend.

    `backends` holds the backends of the frontend's first port, plus the proxy, which uses one port for all.
    """
    offset = port - port_number(first_port(frontend))
    return backend in backends or (backend[0], backend[1] - offset) in backends


def _dump_udp_entries(target: Endpoint | None, header: bytes = _FAMILY_HEADER) -> Iterator[dict[int, bytes]]:
    """Yield the attributes of each UDP entry for `target`, or of all UDP entries if `target` is None.

    In `target`, the address "" and the port 0 are wildcards.

    Kernels before 5.8 do not filter by the target.
    """
    flags, addresses, port = _BY_PROTOCOL, b"", b""
    if target is not None and target[1] != SAME_PORT:
        flags |= _BY_TARGET_PORT
        port = encode_attribute(_TARGET_PORT, target[1].to_bytes(2))
    if target is not None and target[0]:
        flags |= _BY_TARGET
        addresses = encode_nested_attribute(_ADDRESSES, encode_attribute(_TARGET, socket.inet_aton(target[0])))
    original = encode_nested_attribute(_ORIGINAL, addresses, encode_nested_attribute(_PROTOCOL, _UDP, port))
    filter_ = encode_nested_attribute(_FILTER, encode_attribute(_ORIGINAL_FLAGS, struct.pack("=I", flags)))
    for body in request_netlink_dump(_NETLINK_NETFILTER, _GET, header + original + filter_):
        entry = _parse_attributes_by_type(body[len(_FAMILY_HEADER) :])
        if (
            _parse_attributes_by_type(_parse_attributes_by_type(entry[_ORIGINAL])[_PROTOCOL])[_NUMBER][0]
            == socket.IPPROTO_UDP
        ):
            yield entry


def _source_and_target(encoded: bytes) -> tuple[Endpoint, Endpoint]:
    """Decode one direction of an entry into its source and destination."""
    fields = _parse_attributes_by_type(encoded)
    addresses, ports = _parse_attributes_by_type(fields[_ADDRESSES]), _parse_attributes_by_type(fields[_PROTOCOL])
    if _SOURCE in addresses:
        source, target = socket.inet_ntoa(addresses[_SOURCE]), socket.inet_ntoa(addresses[_TARGET])
    else:
        source, target = (socket.inet_ntop(socket.AF_INET6, addresses[kind]) for kind in (_SOURCE6, _TARGET6))
    return (source, int.from_bytes(ports[_SOURCE_PORT])), (target, int.from_bytes(ports[_TARGET_PORT]))


def _delete(kernel: socket.socket, request: bytes) -> bool:
    """Delete an entry. Returns False if it has already expired."""
    kernel.send(encode_message(_DELETE, request, ACKNOWLEDGE))
    code = next((parse_errno(body) for kind, body in parse_messages(kernel.recv(_READ_BYTES)) if kind == ERROR), 0)
    if code not in (0, errno.ENOENT):
        raise OSError(code, os.strerror(code))
    return code == 0


def _parse_attributes_by_type(data: bytes) -> dict[int, bytes]:
    """Decode netlink attributes into a dict by type."""
    return {kind & ~NESTED: value for kind, value in parse_attributes(data)}
