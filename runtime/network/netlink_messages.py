"""Encode and decode netlink messages and their attributes (netlink(7)). Does no I/O."""

import struct
from collections.abc import Iterator
from typing import Any

HEADER = struct.Struct("=IHHII")
"""nlmsghdr: length including this header, type, flags, sequence number, port id."""
ATTRIBUTE = struct.Struct("=HH")
"""nlattr: length including this header, type."""

ERROR, DONE = 2, 3
"""Message types NLMSG_ERROR and NLMSG_DONE."""
ACKNOWLEDGE, DUMP = 0x4, 0x300
"""Request flags NLM_F_ACK and NLM_F_DUMP."""
DUMP_INTERRUPTED = 0x10
"""Flag NLM_F_DUMP_INTR of a response: objects changed during the dump."""
NESTED = 0x8000
"""NLA_F_NESTED, set in the type of an attribute that contains attributes."""
_REQUEST = 0x1
_MAX_ATTRIBUTE_BYTES = 0xFFFF


class AttributeTooLong(ValueError):
    """The value is too long for a netlink attribute, whose length field has 16 bits."""


def encode_message(kind: int, body: bytes, flags: int = 0, number: int = 0) -> bytes:
    """Encode a request."""
    return HEADER.pack(HEADER.size + len(body), kind, flags | _REQUEST, number, 0) + body


def encode_attribute(kind: int, value: bytes) -> bytes:
    """Encode an attribute. Raises AttributeTooLong."""
    if ATTRIBUTE.size + len(value) > _MAX_ATTRIBUTE_BYTES:
        raise AttributeTooLong(f"expected at most {_MAX_ATTRIBUTE_BYTES} bytes in a netlink attribute")
    return ATTRIBUTE.pack(ATTRIBUTE.size + len(value), kind) + value + bytes(-len(value) % 4)


def encode_nested_attribute(kind: int, *inner: bytes) -> bytes:
    return encode_attribute(kind | NESTED, b"".join(inner))


def parse_messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and body of each message in `data`, stopping after a truncated message."""
    for kind, _, body in parse_messages_with_flags(data):
        yield kind, body


def parse_messages_with_flags(data: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield the type, flags and body of each message."""
    for (_, kind, flags, _, _), body in _split_length_prefixed(data, HEADER):
        yield kind, flags, body


def parse_attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and value of each attribute."""
    for (_, kind), value in _split_length_prefixed(data, ATTRIBUTE):
        yield kind, value


def parse_errno(body: bytes) -> int:
    """Return the errno in the body of an ERROR message, or 0 if it is an acknowledgement."""
    return -int(struct.unpack_from("=i", body)[0])


def _split_length_prefixed(data: bytes, header: struct.Struct) -> Iterator[tuple[tuple[Any, ...], bytes]]:
    """Split `data` into units that start with `header`, whose first field is the unit's length."""
    offset = 0
    while offset + header.size <= len(data):
        fields = header.unpack_from(data, offset)
        length = fields[0]
        if length < header.size:
            return
        yield fields, data[offset + header.size : offset + length]
        offset += length + -length % 4
