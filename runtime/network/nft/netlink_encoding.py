"""Encode small nftables changes directly as netlink messages, bypassing the nft command. Does no I/O.

The nft command first reads all chains and sets from the kernel, which with thousands of services takes longer than the
change itself. This module supports only the few kinds of commands that result from adding or removing a backend. All
others are left to nft.

Source: linux/netfilter/nf_tables.h and nfnetlink.h.
"""

import ipaddress
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import count
from typing import Any

from runtime.network.netlink_messages import (
    ACKNOWLEDGE,
    AttributeTooLong,
    encode_attribute,
    encode_message,
    encode_nested_attribute,
)
from runtime.network.nft.ruleset import Command, Expression

_SUBSYSTEM = 10
_MAX_BYTES = 64 * 1024
"""The maximum size of a transaction. Larger transactions are rare, and left to nft."""

FAMILIES = {"ip": 2, "ip6": 10}
"""The address family numbers (AF_INET and AF_INET6), by nftables family name."""
_ANY_FAMILY = 0
_FAMILY_HEADER = struct.Struct("!BBH")
_BATCH_BEGIN, _BATCH_END = 0x10, 0x11
_CREATE, _APPEND = 0x400, 0x800
_NEW_CHAIN, _DELETE_CHAIN, _NEW_RULE, _DELETE_RULE = 3, 5, 6, 8
_NEW_SET, _NEW_ELEMENTS, _DELETE_ELEMENTS = 9, 12, 14
_PROTOCOLS = {"tcp": 6, "udp": 17, "sctp": 132}
_PROTOCOL_OF_PACKET = 16
_FIRST, _SECOND, _SECOND_WORD = 1, 2, 9
"""Registers: the first two of 16 bytes each, and the second 4-byte word of the first one."""
_INTEGER, _ADDRESS, _ADDRESS_AND_PORT = 4, 7, 7 << 6 | 13
_ANONYMOUS_CONSTANT_MAP = 1 | 2 | 8
_HOST_ORDER = bytes([0, 4, 1, 0, 0, 0])
"""User data by which nft knows, when it lists the map, that the keys are integers in host byte order."""
_MAP = "__map%d"
"""The name of an anonymous map: the kernel inserts a number. Within the transaction, the map's id refers to it."""
_PORT_GIVEN = 2
_GOTO = -4
_NETWORK_HEADER, _SOURCE_AT, _ADDRESS_BYTES = 1, 12, 4
_TARGET = 1


class _Unsupported(Exception):
    """This module cannot encode the command."""


def encode_transaction(commands: Sequence[Command]) -> bytes | None:
    """Encode all commands as one netlink batch, in which the kernel acknowledges the last change.

    Returns None if there are no commands, the batch is too large, or a command is not supported.
    """
    map_ids = count(1)
    changes: list[Change] = []
    size = 0
    try:
        for command in commands:
            for change in _encode_command(command, map_ids):
                changes.append(change)
                size += len(change[2])
                if size > _MAX_BYTES:
                    return None
    except _Unsupported, AttributeTooLong, KeyError, TypeError, ValueError:
        return None
    if not changes:
        return None
    packed = encode_batch(changes)
    return packed if len(packed) <= _MAX_BYTES else None


Change = tuple[int, int, bytes]
"""The type, flags and body of a message."""


def encode_batch(changes: Sequence[Change]) -> bytes:
    """Encode one or more changes as a transaction, in which the kernel acknowledges the last change."""
    *first, (last_kind, last_flags, last_body) = changes
    last = last_kind, last_flags | ACKNOWLEDGE, last_body
    framed = [(_BATCH_BEGIN, 0, _encode_batch_header()), *first, last, (_BATCH_END, 0, _encode_batch_header())]
    return b"".join(
        encode_message(kind, body, flags, number) for number, (kind, flags, body) in enumerate(framed, start=1)
    )


def make_nft_request(kind: int, family: int = _ANY_FAMILY, *attributes: bytes) -> tuple[int, bytes]:
    """Return the type and body of a netlink message to nftables."""
    return _SUBSYSTEM << 8 | kind, _FAMILY_HEADER.pack(family, 0, 0) + b"".join(attributes)


def encode_text_attribute(kind: int, value: str) -> bytes:
    return encode_attribute(kind, value.encode() + b"\0")


def encode_u32_attribute(kind: int, value: int) -> bytes:
    return encode_attribute(kind, struct.pack("!I", value & 0xFFFFFFFF))


def _encode_batch_header() -> bytes:
    return _FAMILY_HEADER.pack(_ANY_FAMILY, 0, _SUBSYSTEM)


def _encode_command(command: Command, map_ids: Iterator[int]) -> Iterator[Change]:
    ((verb, described),) = command.items()
    ((kind, fields),) = described.items()
    family, table = FAMILIES[fields["family"]], encode_text_attribute(1, fields["table"])
    match verb, kind:
        case "add", "chain" if fields.keys() == {"family", "table", "name"}:
            yield encode_change(_NEW_CHAIN, _CREATE, family, table, encode_text_attribute(3, fields["name"]))
        case "delete", "chain":
            yield encode_change(_DELETE_CHAIN, 0, family, table, encode_text_attribute(3, fields["name"]))
        case "flush", "chain":
            yield encode_change(_DELETE_RULE, 0, family, table, encode_text_attribute(2, fields["name"]))
        case "add", "rule":
            yield from _encode_dnat_rule(family, table, fields["chain"], fields["expr"], map_ids)
        case (("add" | "delete"), "element"):
            kind_and_flags = (_NEW_ELEMENTS, _CREATE) if verb == "add" else (_DELETE_ELEMENTS, 0)
            elements = _encode_nested_list(3, (_encode_set_element(element) for element in fields["elem"]))
            yield encode_change(*kind_and_flags, family, table, encode_text_attribute(2, fields["name"]), elements)
        case _:
            raise _Unsupported


def encode_change(kind: int, flags: int, family: int, *attributes: bytes) -> Change:
    kind, body = make_nft_request(kind, family, *attributes)
    return kind, flags, body


def _encode_nested_list(kind: int, items: Iterable[bytes]) -> bytes:
    """Wrap `items` in a nested attribute. Raises `_Unsupported` as soon as they exceed the transaction size limit."""
    joined = bytearray()
    for item in items:
        joined += item
        if len(joined) > _MAX_BYTES:
            raise _Unsupported
    return encode_nested_attribute(kind, bytes(joined))


def _encode_set_element(element: Any) -> bytes:
    """Encode a set element (a key), or a verdict map element (a key and its target chain)."""
    if isinstance(element, list):
        key, verdict = element
        code = encode_u32_attribute(1, _GOTO), encode_text_attribute(2, verdict["goto"]["target"])
        return encode_nested_attribute(
            1,
            encode_nested_attribute(1, encode_attribute(1, _encode_set_key(key))),
            encode_nested_attribute(2, encode_nested_attribute(2, *code)),
        )
    return encode_nested_attribute(1, encode_nested_attribute(1, encode_attribute(1, _encode_set_key(element))))


def _encode_set_key(key: Any) -> bytes:
    if isinstance(key, str):
        return _encode_value(key)
    return b"".join(_pad_to_word(_encode_value(part)) for part in key["concat"])


def _encode_value(part: str | int) -> bytes:
    """Encode an address, the name of a protocol, or a port."""
    if isinstance(part, int):
        return struct.pack("!H", part)
    return bytes([_PROTOCOLS[part]]) if part in _PROTOCOLS else ipaddress.ip_address(part).packed


def _pad_to_word(value: bytes) -> bytes:
    return value + bytes(-len(value) % 4)


# -- rules


def _encode_dnat_rule(
    family: int, table: bytes, chain: str, expressions: Sequence[Expression], map_ids: Iterator[int]
) -> Iterator[Change]:
    """Encode the rule of a frontend's chain, which matches the protocol and replaces the destination.

    If the rule chooses between backends, a change that creates its map of backends comes first.
    """
    encoded: list[bytes] = []
    for expression in expressions:
        ((name, fields),) = expression.items()
        if name == "match":
            encoded += _encode_protocol_match(fields)
        elif name == "dnat" and fields["family"] == "ip" and family == FAMILIES["ip"]:
            address = fields["addr"]
            if isinstance(address, str):
                encoded += _encode_fixed_dnat(address, fields["port"])
                continue
            if "port" in fields:
                raise _Unsupported
            map_id, targets = next(map_ids), address["map"]["data"]["set"]
            has_ports = not any(isinstance(target, str) for _, target in targets)
            yield from _encode_backend_map(family, table, map_id, targets, has_ports=has_ports)
            encoded += _encode_mapped_dnat(address["map"]["key"], map_id, has_ports=has_ports)
        else:
            raise _Unsupported
    rule = encode_nested_attribute(4, *encoded)
    yield encode_change(_NEW_RULE, _CREATE | _APPEND, family, table, encode_text_attribute(2, chain), rule)


def encode_expression(name: str, *fields: bytes) -> bytes:
    return encode_nested_attribute(1, encode_text_attribute(1, name), encode_nested_attribute(2, *fields))


def _encode_protocol_match(fields: Mapping[str, Any]) -> list[bytes]:
    if fields["op"] != "==" or fields["left"] != {"meta": {"key": "l4proto"}}:
        raise _Unsupported
    protocol = bytes([_PROTOCOLS[fields["right"]]])
    return [
        encode_expression("meta", encode_u32_attribute(2, _PROTOCOL_OF_PACKET), encode_u32_attribute(1, _FIRST)),
        encode_expression(
            "cmp",
            encode_u32_attribute(1, _FIRST),
            encode_u32_attribute(2, 0),
            encode_nested_attribute(3, encode_attribute(1, protocol)),
        ),
    ]


def _encode_load_immediate(register: int, value: bytes) -> bytes:
    return encode_expression(
        "immediate", encode_u32_attribute(1, register), encode_nested_attribute(2, encode_attribute(1, value))
    )


def _encode_dnat(port_register: int | None, *flags: bytes) -> bytes:
    """Encode a DNAT to the address in the first register, and to the port in `port_register` if given."""
    port = () if port_register is None else (encode_u32_attribute(5, port_register),)
    return encode_expression(
        "nat",
        encode_u32_attribute(1, _TARGET),
        encode_u32_attribute(2, FAMILIES["ip"]),
        encode_u32_attribute(3, _FIRST),
        *port,
        *flags,
    )


def _encode_fixed_dnat(address: str, port: int) -> list[bytes]:
    values = (
        _encode_load_immediate(_FIRST, _encode_value(address)),
        _encode_load_immediate(_SECOND, _encode_value(port)),
    )
    return [*values, _encode_dnat(_SECOND, encode_u32_attribute(7, _PORT_GIVEN))]


def _encode_backend_map(
    family: int, table: bytes, map_id: int, targets: Sequence[Any], *, has_ports: bool
) -> Iterator[Change]:
    name = encode_text_attribute(2, _MAP)
    yield encode_change(
        _NEW_SET,
        _CREATE,
        family,
        table,
        name,
        encode_u32_attribute(3, _ANONYMOUS_CONSTANT_MAP),
        encode_u32_attribute(4, _INTEGER),
        encode_u32_attribute(5, 4),
        encode_u32_attribute(6, _ADDRESS_AND_PORT if has_ports else _ADDRESS),
        encode_u32_attribute(7, 8 if has_ports else _ADDRESS_BYTES),
        encode_u32_attribute(10, map_id),
        encode_nested_attribute(9, encode_u32_attribute(1, len(targets))),
        encode_attribute(13, _HOST_ORDER),
    )
    elements = _encode_nested_list(3, (_encode_backend_map_entry(turn, target) for turn, target in targets))
    yield encode_change(_NEW_ELEMENTS, _CREATE, family, table, name, encode_u32_attribute(4, map_id), elements)


def _encode_backend_map_entry(turn: int, target: Any) -> bytes:
    key = encode_nested_attribute(1, encode_attribute(1, struct.pack("=I", turn)))
    return encode_nested_attribute(1, key, encode_nested_attribute(2, encode_attribute(1, _encode_set_key(target))))


def _encode_mapped_dnat(key: Expression, map_id: int, *, has_ports: bool) -> list[bytes]:
    """Encode a DNAT to the backend that `key`, the round-robin counter or hash, selects from the backend map."""
    lookup = (
        encode_text_attribute(1, _MAP),
        encode_u32_attribute(4, map_id),
        encode_u32_attribute(2, _FIRST),
        encode_u32_attribute(3, _FIRST),
    )
    return [
        *_encode_backend_index(key),
        encode_expression("lookup", *lookup),
        _encode_dnat(_SECOND_WORD if has_ports else None),
    ]


def _encode_backend_index(key: Expression) -> list[bytes]:
    """Encode the expressions that put the chosen backend's index into the first register."""
    ((name, fields),) = key.items()
    if name == "numgen" and fields["offset"] == 0:
        kind = {"inc": 0, "random": 1}[fields["mode"]]
        return [
            encode_expression(
                "numgen",
                encode_u32_attribute(1, _FIRST),
                encode_u32_attribute(2, fields["mod"]),
                encode_u32_attribute(3, kind),
                encode_u32_attribute(4, 0),
            )
        ]
    if name == "jhash" and fields["expr"] == {"payload": {"protocol": "ip", "field": "saddr"}}:
        source = (
            encode_u32_attribute(1, _SECOND),
            encode_u32_attribute(2, _NETWORK_HEADER),
            encode_u32_attribute(3, _SOURCE_AT),
            encode_u32_attribute(4, _ADDRESS_BYTES),
        )
        options = (
            encode_u32_attribute(3, _ADDRESS_BYTES),
            encode_u32_attribute(4, fields["mod"]),
            encode_u32_attribute(5, fields["seed"]),
            encode_u32_attribute(6, 0),
        )
        hash_ = encode_u32_attribute(1, _SECOND), encode_u32_attribute(2, _FIRST), *options, encode_u32_attribute(7, 0)
        return [encode_expression("payload", *source), encode_expression("hash", *hash_)]
    raise _Unsupported
