"""A minimal protobuf encoder and decoder for the few messages exchanged with BuildKit. Does no I/O.

Source: Protocol Buffers, "Encoding".
"""

from collections.abc import Iterator, Mapping

_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5

Value = int | bytes


class MessageInvalid(ValueError):
    """The data is not a valid BuildKit protobuf message."""


def decode_fields(message: bytes) -> Iterator[tuple[int, Value]]:
    """Yield `(field number, value)` for each field of a protobuf message. Raises MessageInvalid."""
    position = 0
    while position < len(message):
        key, position = _varint(message, position)
        kind = key & 7
        value: Value
        if kind == _VARINT:
            value, position = _varint(message, position)
        elif kind in (_BYTES, _FIXED32, _FIXED64):
            size = {_FIXED32: 4, _FIXED64: 8}.get(kind, 0)
            if kind == _BYTES:
                size, position = _varint(message, position)
            value = message[position : position + size]
            position += size
            if len(value) < size:
                raise MessageInvalid("the message is truncated")
        else:
            raise MessageInvalid(f"unknown wire type {kind}")
        yield key >> 3, value


def _varint(message: bytes, position: int) -> tuple[int, int]:
    value = shift = 0
    while position < len(message) and shift < 70:
        byte = message[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if not byte & 0x80:
            return value, position
        shift += 7
    raise MessageInvalid("the message is truncated")


def get_bytes_field(fields: Mapping[int, Value], number: int) -> bytes:
    value = fields.get(number, b"")
    return value if isinstance(value, bytes) else b""


def get_text_field(fields: Mapping[int, Value], number: int) -> str:
    return get_bytes_field(fields, number).decode(errors="replace")


def encode_message(fields: Mapping[int, Value]) -> bytes:
    """Encode fields by their numbers. Integers must not be negative."""
    parts: list[bytes] = []
    for number, value in fields.items():
        if isinstance(value, int):
            parts += (_encode_varint(number << 3 | _VARINT), _encode_varint(value))
        else:
            parts += (_encode_varint(number << 3 | _BYTES), _encode_varint(len(value)), value)
    return b"".join(parts)


def _encode_varint(value: int) -> bytes:
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
