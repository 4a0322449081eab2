"""Encodes and decodes a fence, a packet filter that enforces a volume lease, as nftables netlink messages.

The table is in the replica's own network namespace. It therefore needs no addresses, covers every path, disappears with
the namespace, and cannot be flushed by a firewall on the host. In nft syntax:

    table inet hivemind_fence {
        set timers { type mark; flags timeout; elements = { 7 timeout 10s, 8 timeout 10s } }
        chain volume.ENGINE-NAME { }
        chain inbound {
            type filter hook prerouting priority -450; policy drop;
            iif lo accept
            meta time < END meta mark & 0 | 8 @timers accept
        }
        chain outbound { the same, for postrouting and oif }
    }

A lease expires as soon as either of two clocks says so. The set element's timeout is unaffected by a wall clock that is
set back, and the wall clock also counts time during which the machine was suspended.

This module does no I/O. Source: linux/netfilter/nf_tables.h.
"""

import struct
from collections.abc import Iterable, Iterator

from runtime.network.netlink_messages import NESTED, encode_attribute, encode_nested_attribute, parse_attributes
from runtime.network.nft.netlink_encoding import (
    Change,
    encode_batch,
    encode_change,
    encode_expression,
    encode_text_attribute,
    encode_u32_attribute,
    make_nft_request,
)
from runtime.volumes.fence.interface import LeaseTimer

TABLE = "hivemind_fence"
_TIMERS, _VOLUME = "timers", "volume."
_INET = 1
_FAMILY_HEADER_BYTES = 4
_NEW_TABLE, _DELETE_TABLE, _NEW_CHAIN, _GET_CHAIN, _DELETE_CHAIN = 0, 2, 3, 4, 5
_NEW_RULE, _GET_RULE, _DELETE_RULE, _NEW_SET, _NEW_ELEMENTS = 6, 7, 8, 9, 12
_EXCLUSIVE, _CREATE, _APPEND = 0x200, 0x400, 0x800
_HAS_TIMEOUTS, _MARK_TYPE = 0x10, 19
_MARK, _INPUT_LINK, _OUTPUT_LINK, _TIME_NS = 3, 4, 5, 30
"""Keys of the expression `meta`."""
_CHAINS = (("inbound", 0, _INPUT_LINK), ("outbound", 4, _OUTPUT_LINK))
"""Each chain's name, its hook, and the `meta` key of the network interface at that hook."""
_PRIORITY = -450
_LOOPBACK = 1
_DROP, _ACCEPT = 0, 1
_EQUAL, _LESS = 0, 2
_TO_BIG_ENDIAN = 1
_VERDICT, _REGISTER = 0, 1
_TIME = struct.Struct("!Q")
_IN_TABLE = encode_text_attribute(1, TABLE)

GET_CHAINS = make_nft_request(_GET_CHAIN, _INET)
GET_RULES = make_nft_request(_GET_RULE, _INET, _IN_TABLE)


def encode_timer_start(timer: LeaseTimer, length_s: float) -> bytes:
    """Return the transaction that starts a timer. It fails if a timer with that number is already running."""
    key = encode_nested_attribute(1, encode_attribute(1, struct.pack("=I", timer.number)))
    element = encode_nested_attribute(1, key, encode_attribute(4, _TIME.pack(max(1, int(length_s * 1000)))))
    return encode_batch(
        [
            *_encode_table_creation(),
            _encode_table_change(
                _NEW_ELEMENTS,
                _CREATE | _EXCLUSIVE,
                encode_text_attribute(2, _TIMERS),
                encode_nested_attribute(3, element),
            ),
        ]
    )


def encode_fence(volumes: frozenset[str], timer: LeaseTimer | None, before: frozenset[str]) -> bytes:
    """Return the transaction for `Fence.enforce`. `before` holds the volumes currently in the kernel's fence."""
    changes = [*_encode_table_creation(), _encode_table_change(_DELETE_RULE, 0)]
    changes += (
        _encode_table_change(_DELETE_CHAIN, 0, encode_text_attribute(3, _VOLUME + name))
        for name in sorted(before - volumes)
    )
    changes += (
        _encode_table_change(_NEW_CHAIN, _CREATE, encode_text_attribute(3, _VOLUME + name))
        for name in sorted(volumes - before)
    )
    lease = None if timer is None else _encode_timer_match(timer)
    for chain, hook, link in _CHAINS:
        base = (
            encode_nested_attribute(4, encode_u32_attribute(1, hook), encode_u32_attribute(2, _PRIORITY)),
            encode_u32_attribute(5, _DROP),
            encode_text_attribute(7, "filter"),
        )
        changes.append(_encode_table_change(_NEW_CHAIN, _CREATE, encode_text_attribute(3, chain), *base))
        changes.append(
            _encode_accept_rule(
                chain, _encode_meta_load(link) + _encode_comparison(_EQUAL, struct.pack("=I", _LOOPBACK))
            )
        )
        if lease is not None:
            changes.append(_encode_accept_rule(chain, lease))
    return encode_batch(changes)


def encode_fence_removal() -> bytes:
    """Return the transaction that removes the table, if there is one."""
    return encode_batch([_encode_table_change(_NEW_TABLE, _CREATE), _encode_table_change(_DELETE_TABLE, 0)])


def decode_volumes(chains: Iterable[bytes]) -> frozenset[str]:
    """Return the fence's volumes from the responses to `GET_CHAINS`."""
    names = (chain[3].rstrip(b"\0").decode(errors="replace") for chain in _decode_fence_objects(chains))
    return frozenset(name.removeprefix(_VOLUME) for name in names if name.startswith(_VOLUME))


def decode_end(rules: Iterable[bytes]) -> float:
    """Return the lease's expiry in Unix seconds from the responses to `GET_RULES`, or 0 if there is no lease."""
    for rule in _decode_fence_objects(rules):
        for _, encoded in parse_attributes(rule.get(4, b"")):
            expression = _decode(encoded)
            if expression[1] == b"cmp\0" and len(value := _decode(_decode(expression[2])[3])[1]) == _TIME.size:
                return int.from_bytes(value) / 1e9
    return 0.0


def _decode_fence_objects(answers: Iterable[bytes]) -> Iterator[dict[int, bytes]]:
    decoded = (_decode(answer[_FAMILY_HEADER_BYTES:]) for answer in answers)
    return (each for each in decoded if each.get(1) == TABLE.encode() + b"\0")


def _decode(data: bytes) -> dict[int, bytes]:
    return {kind & ~NESTED: value for kind, value in parse_attributes(data)}


def _encode_table_change(kind: int, flags: int, *fields: bytes) -> Change:
    return encode_change(kind, flags, _INET, _IN_TABLE, *fields)


def _encode_table_creation() -> list[Change]:
    timers = (
        encode_text_attribute(2, _TIMERS),
        encode_u32_attribute(3, _HAS_TIMEOUTS),
        encode_u32_attribute(4, _MARK_TYPE),
        encode_u32_attribute(5, 4),
        encode_u32_attribute(10, 1),
    )
    return [_encode_table_change(_NEW_TABLE, _CREATE), _encode_table_change(_NEW_SET, _CREATE, *timers)]


def _encode_accept_rule(chain: str, matches: bytes) -> Change:
    verdict = encode_expression(
        "immediate",
        encode_u32_attribute(1, _VERDICT),
        encode_nested_attribute(2, encode_nested_attribute(2, encode_u32_attribute(1, _ACCEPT))),
    )
    return _encode_table_change(
        _NEW_RULE, _CREATE | _APPEND, encode_text_attribute(2, chain), encode_nested_attribute(4, matches, verdict)
    )


def _encode_meta_load(key: int) -> bytes:
    return encode_expression("meta", encode_u32_attribute(2, key), encode_u32_attribute(1, _REGISTER))


def _encode_comparison(operator: int, value: bytes) -> bytes:
    return encode_expression(
        "cmp",
        encode_u32_attribute(1, _REGISTER),
        encode_u32_attribute(2, operator),
        encode_nested_attribute(3, encode_attribute(1, value)),
    )


def _encode_timer_match(timer: LeaseTimer) -> bytes:
    in_place = encode_u32_attribute(1, _REGISTER), encode_u32_attribute(2, _REGISTER)
    swap = encode_expression(
        "byteorder",
        *in_place,
        encode_u32_attribute(3, _TO_BIG_ENDIAN),
        encode_u32_attribute(4, 8),
        encode_u32_attribute(5, 8),
    )
    is_early = _encode_meta_load(_TIME_NS) + swap + _encode_comparison(_LESS, _TIME.pack(int(timer.ends_at_s * 1e9)))
    # nft cannot list a rule that looks up a constant, so the number is computed from a field of the packet.
    operands = (
        encode_nested_attribute(4, encode_attribute(1, bytes(4))),
        encode_nested_attribute(5, encode_attribute(1, struct.pack("=I", timer.number))),
    )
    key = _encode_meta_load(_MARK) + encode_expression("bitwise", *in_place, encode_u32_attribute(3, 4), *operands)
    return (
        is_early
        + key
        + encode_expression("lookup", encode_text_attribute(1, _TIMERS), encode_u32_attribute(2, _REGISTER))
    )
