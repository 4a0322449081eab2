"""Write the connections logged by network policies to the daemon's log.

The kernel sends them as NFLOG netlink messages (linux/netfilter/nfnetlink_log.h).
"""

import ipaddress
import socket
import struct
from collections.abc import Iterator

import structlog
import trio
from msgspec import Struct

from runtime.network.netlink_messages import encode_attribute, encode_message, parse_attributes, parse_messages

log = structlog.get_logger()

_NETLINK_NETFILTER = 12
_ULOG, _PACKET, _CONFIG = 4, 0, 1
_COMMAND, _MODE, _TIMEOUT = 1, 2, 4
_PAYLOAD, _PREFIX = 9, 10
_BIND, _COPY_PACKET = 1, 2
_BATCH_CENTISECONDS = 10
"""How long the kernel collects packets before it sends them together."""
_COPIED_BYTES = 96
"""How many bytes of each packet the kernel copies: enough for the IP header and the ports."""
_FAMILY_HEADER_BYTES = 4
_PROTOCOLS = {1: "icmp", 6: "tcp", 17: "udp", 58: "icmp"}
_IPV6_BYTES = 40
_MESSAGE_BYTES = 65536


class LoggedPacket(Struct, frozen=True):
    """One logged packet. Ports are None where the protocol has none."""

    verdict: str
    policy: str
    protocol: str
    source: str
    source_port: int | None
    target: str
    target_port: int | None


async def follow(group: int) -> None:
    """Log the packets of an NFLOG group until cancelled."""
    try:
        raw = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, _NETLINK_NETFILTER)
    except OSError as error:
        log.warning("policy_traffic_not_logged", reason=str(error))
        return
    with raw:
        raw.bind((0, 0))
        raw.setblocking(False)
        for request in _make_subscribe_messages(group):
            raw.send(request)
        while True:
            await trio.lowlevel.wait_readable(raw)
            try:
                data = raw.recv(_MESSAGE_BYTES)
            except BlockingIOError:
                continue
            except OSError as error:
                # The socket's buffer overflowed.
                log.warning("policy_traffic_lost", reason=str(error))
                continue
            for packet in parse_logged_packets(data):
                log.info("policy_traffic", **{name: getattr(packet, name) for name in LoggedPacket.__struct_fields__})


def _make_subscribe_messages(group: int) -> Iterator[bytes]:
    yield _encode_config_message(group, _COMMAND, struct.pack("=B", _BIND))
    yield _encode_config_message(group, _TIMEOUT, struct.pack("!I", _BATCH_CENTISECONDS))
    yield _encode_config_message(group, _MODE, struct.pack("!IBB", _COPIED_BYTES, _COPY_PACKET, 0))


def _encode_config_message(group: int, kind: int, value: bytes) -> bytes:
    return encode_message(
        _ULOG << 8 | _CONFIG, struct.pack("!BBH", socket.AF_UNSPEC, 0, group) + encode_attribute(kind, value)
    )


def parse_logged_packets(data: bytes) -> Iterator[LoggedPacket]:
    """Yield the logged packets in the data of one netlink read, ignoring other messages."""
    for kind, body in parse_messages(data):
        if kind == _ULOG << 8 | _PACKET:
            fields = dict(parse_attributes(body[_FAMILY_HEADER_BYTES:]))
            logged = _parse_packet(fields.get(_PREFIX, b""), fields.get(_PAYLOAD, b""))
            if logged is not None:
                yield logged


def _parse_packet(prefix: bytes, packet: bytes) -> LoggedPacket | None:
    """Parse a logged packet from its first bytes and its ``<verdict> <policy>`` prefix. None if it is too short."""
    if len(packet) < 20 or (packet[0] >> 4 == 6 and len(packet) < _IPV6_BYTES):
        return None
    verdict, _, policy = prefix.rstrip(b"\0").decode(errors="replace").partition(" ")
    if packet[0] >> 4 == 6:
        size, protocol, addresses = _IPV6_BYTES, packet[6], (packet[8:24], packet[24:40])
    else:
        size, protocol, addresses = (packet[0] & 15) * 4, packet[9], (packet[12:16], packet[16:20])
    ports: tuple[int | None, int | None] = (None, None)
    if protocol in (6, 17) and len(packet) >= size + 4:
        ports = struct.unpack_from("!HH", packet, size)
    source, target = (str(ipaddress.ip_address(address)) for address in addresses)
    return LoggedPacket(verdict, policy, _PROTOCOLS.get(protocol, str(protocol)), source, ports[0], target, ports[1])
