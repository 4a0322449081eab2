"""Find and lower the TTLs in an encoded DNS message, so that a cached answer can age without being decoded.

Message format: RFC 1035 §4.1. An OPT record is skipped: its TTL field holds flags (RFC 6891 §6.1.3).
"""

import struct
from collections.abc import Iterable

_COUNTS = struct.Struct(">HHHH")
_RECORD = struct.Struct(">HHIH")
"""Type, class, TTL and length of the data, which follow a record's name."""
_OPT = 41
_POINTER = 0xC0


def find_ttls(wire: bytes) -> list[tuple[int, int]]:
    """Return the offset and the value in seconds of each record's TTL.

    Raises:
        ValueError: the message is cut off.
    """
    try:
        questions, *sections = _COUNTS.unpack_from(wire, 4)
        at = 12
        for _ in range(questions):
            at = _skip_name(wire, at) + 4
        found = []
        for _ in range(sum(sections)):
            at = _skip_name(wire, at)
            rdtype, _, seconds, length = _RECORD.unpack_from(wire, at)
            if rdtype != _OPT:
                found.append((at + 4, seconds))
            at += _RECORD.size + length
    except (IndexError, struct.error) as error:
        raise ValueError("the message is cut off") from error
    if at > len(wire):
        raise ValueError("the message is cut off")
    return found


def lower_ttls(wire: bytes, ttls: Iterable[tuple[int, int]], seconds: int) -> bytes:
    """Return the message with each TTL lowered by `seconds`, but not below 0.

    The second argument gives the offset and the original value of each TTL.
    """
    result = bytearray(wire)
    for at, ttl in ttls:
        result[at : at + 4] = max(0, ttl - seconds).to_bytes(4, "big")
    return bytes(result)


def _skip_name(wire: bytes, at: int) -> int:
    """Return the offset just after the name that begins at `at`."""
    while True:
        length = wire[at]
        if length & _POINTER == _POINTER:
            return at + 2
        at += 1 + length
        if length == 0:
            return at
