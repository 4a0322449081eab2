"""A minimal protobuf encoder and decoder for OTLP.

The official library would add 20 MB of memory and a third of a second of import time.
"""

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any


def encode_varint_field(number: int, value: int) -> bytes:
    """Encode a field of type uint64, enum or bool."""
    return _encode_raw_varint(number << 3) + _encode_raw_varint(value)


def encode_fixed64_field(number: int, value: int) -> bytes:
    return _encode_raw_varint(number << 3 | 1) + value.to_bytes(8, "little")


def encode_length_delimited(number: int, value: bytes) -> bytes:
    """Encode a length-delimited field: bytes, a string or a nested message."""
    return _encode_raw_varint(number << 3 | 2) + _encode_raw_varint(len(value)) + value


def encode_attributes(number: int, values: Mapping[str, str | int]) -> bytes:
    """Encode a repeated field of OTLP KeyValue messages, omitting empty strings."""
    return b"".join(
        encode_length_delimited(
            number, encode_length_delimited(1, key.encode()) + encode_length_delimited(2, encode_any_value(value))
        )
        for key, value in values.items()
        if value != ""
    )


def encode_any_value(value: str | int) -> bytes:
    """Encode an OTLP AnyValue."""
    return (
        encode_varint_field(3, value)
        if isinstance(value, int)
        else encode_length_delimited(1, value.encode("utf-8", "replace"))
    )


def _encode_raw_varint(value: int) -> bytes:
    parts = bytearray()
    while value > 0x7F:
        parts.append(value & 0x7F | 0x80)
        value >>= 7
    parts.append(value)
    return bytes(parts)


def decode_fields(message: bytes) -> dict[int, Any]:
    """Decode a message's varint and length-delimited fields, by field number.

    Raises ValueError if it is truncated.
    """
    data, found = iter(message), dict[int, Any]()
    try:
        for first in data:
            key, value = _read_varint(first, data), _read_varint(next(data), data)
            found[key >> 3] = bytes(islice(data, value)) if key & 7 == 2 else value
    except StopIteration:
        raise ValueError("the message ends early") from None
    return found


def _read_varint(byte: int, rest: Iterator[int]) -> int:
    value, shift = byte & 0x7F, 7
    while byte > 0x7F:
        byte = next(rest)
        value |= (byte & 0x7F) << shift
        shift += 7
    return value
