"""The version of a row, which clients see as an ETag. Rows with equal content have equal digests."""

from __future__ import annotations

import hashlib

import msgspec
from msgspec import Struct


def digest_row(row: Struct) -> str:
    """Return the digest of a row: twelve hexadecimal digits."""
    # Sorting needs text as keys, and some rows have mappings by port.
    sorted_row = msgspec.to_builtins(row, str_keys=True, order="sorted")
    return hashlib.blake2b(msgspec.msgpack.encode(sorted_row), digest_size=6).hexdigest()
