"""Computes the content digest of a state row, which API clients see as its ETag."""

import hashlib

import msgspec
from msgspec import Struct


def digest_row(row: Struct) -> str:
    """Return the digest of a row: twelve hexadecimal digits."""
    # Sorting requires string keys, and some rows have mappings keyed by port number.
    sorted_row = msgspec.to_builtins(row, str_keys=True, order="sorted")
    return hashlib.blake2b(msgspec.msgpack.encode(sorted_row), digest_size=6).hexdigest()
