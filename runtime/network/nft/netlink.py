"""Send requests to the kernel's nftables over netlink, without the nft command.

All functions block briefly, so run them in a thread. All raise NftError.
"""

import os
import socket
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from runtime.network.netlink_dump import request_netlink_dump
from runtime.network.netlink_messages import (
    ERROR,
    NESTED,
    encode_message,
    parse_attributes,
    parse_errno,
    parse_messages,
)
from runtime.network.nft.errors import NftError
from runtime.network.nft.netlink_encoding import FAMILIES, encode_text_attribute, encode_u32_attribute, make_nft_request

_NETLINK_NETFILTER = 12
_GET_CHAIN, _GET_GENERATION, _GET_OBJECT = 4, 16, 19
_GET_RULE, _CHAIN_OF_RULE = 7, 2
_GET_ELEMENTS, _SET_NAME, _ELEMENTS = 13, 2, 3
_TABLE, _OBJECT_NAME, _CHAIN_NAME, _KIND, _DATA = 1, 2, 3, 3, 4
_COUNTER, _PACKETS, _GENERATION = 1, 2, 1
_FAMILY_HEADER_BYTES = 4
_READ_BYTES = 256 * 1024
_FAMILY_NAMES = {int(family): name for name, family in FAMILIES.items()}


def apply_transaction(transaction: bytes) -> None:
    """Apply an encoded transaction atomically."""
    with _open_nft_socket() as kernel:
        send_transaction(kernel, transaction)


def open_socket() -> socket.socket:
    """Open a socket to the nftables of the calling thread's network namespace. Raises OSError."""
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, _NETLINK_NETFILTER)


def send_transaction(kernel: socket.socket, transaction: bytes) -> None:
    """Apply an encoded transaction atomically over an open nftables socket. Raises NftError and OSError."""
    kernel.send(transaction)
    # The kernel processes the transaction and queues its responses before `send` returns.
    kernel.setblocking(False)
    codes = [
        parse_errno(body)
        for data in _read_queued_responses(kernel)
        for kind, body in parse_messages(data)
        if kind == ERROR
    ]
    if not codes or any(codes):
        reason = next((os.strerror(code) for code in codes if code), "no acknowledgement")
        raise NftError(f"the kernel did not change its rules: {reason}")


def read_generation() -> int:
    """Return the ruleset generation, which changes whenever any program changes the kernel's rules."""
    with _open_nft_socket() as kernel:
        kernel.send(encode_message(*make_nft_request(_GET_GENERATION)))
        for _, body in parse_messages(kernel.recv(_READ_BYTES)):
            number = dict(parse_attributes(body[_FAMILY_HEADER_BYTES:])).get(_GENERATION)
            if number is not None:
                return int.from_bytes(number)
    raise NftError("the kernel did not return the generation of its rules")


def list_chains(table: str) -> frozenset[tuple[str, str]]:
    """Return the family and name of each chain in the tables called `table`."""
    names = set()
    for body in _dump(*make_nft_request(_GET_CHAIN)):
        chain = dict(parse_attributes(body[_FAMILY_HEADER_BYTES:]))
        if chain.get(_TABLE) == table.encode() + b"\0" and body[0] in _FAMILY_NAMES:
            names.add((_FAMILY_NAMES[body[0]], _text(chain[_CHAIN_NAME])))
    return frozenset(names)


def count_rules(table: str) -> Counter[tuple[str, str]]:
    """Count the rules in the tables called `table`, by family and chain."""
    counts = Counter[tuple[str, str]]()
    for name, family in FAMILIES.items():
        for body in _dump(*make_nft_request(_GET_RULE, family, encode_text_attribute(_TABLE, table))):
            rule = dict(parse_attributes(body[_FAMILY_HEADER_BYTES:]))
            counts[name, _text(rule[_CHAIN_OF_RULE])] += 1
    return counts


def count_set_elements(family: str, table: str, sets: Iterable[str]) -> Counter[str]:
    """Count the elements of each named set or map."""
    counts = Counter[str]()
    for name in sets:
        for body in _dump(
            *make_nft_request(
                _GET_ELEMENTS,
                FAMILIES[family],
                encode_text_attribute(_TABLE, table),
                encode_text_attribute(_SET_NAME, name),
            )
        ):
            lists = (
                value for kind, value in parse_attributes(body[_FAMILY_HEADER_BYTES:]) if kind & ~NESTED == _ELEMENTS
            )
            counts[name] += sum(1 for elements in lists for _ in parse_attributes(elements))
    return counts


def read_counters(family: str, table: str) -> dict[str, int]:
    """Return the packet count of each named counter."""
    packets = {}
    for body in _dump(
        *make_nft_request(
            _GET_OBJECT, FAMILIES[family], encode_text_attribute(_TABLE, table), encode_u32_attribute(_KIND, _COUNTER)
        )
    ):
        counter = {kind & ~NESTED: value for kind, value in parse_attributes(body[_FAMILY_HEADER_BYTES:])}
        if counter.get(_TABLE) == table.encode() + b"\0":
            packets[_text(counter[_OBJECT_NAME])] = int.from_bytes(dict(parse_attributes(counter[_DATA]))[_PACKETS])
    return packets


@contextmanager
def _open_nft_socket() -> Iterator[socket.socket]:
    try:
        with open_socket() as kernel:
            yield kernel
    except OSError as error:
        raise NftError(f"the kernel's nftables are not available: {error.strerror}") from error


def _dump(kind: int, body: bytes) -> list[bytes]:
    try:
        return request_netlink_dump(_NETLINK_NETFILTER, kind, body)
    except OSError as error:
        raise NftError(f"the kernel's rules cannot be read: {error.strerror}") from error


def _read_queued_responses(kernel: socket.socket) -> Iterator[bytes]:
    with suppress(BlockingIOError):
        while True:
            yield kernel.recv(_READ_BYTES)


def _text(value: bytes) -> str:
    return value.rstrip(b"\0").decode(errors="replace")
