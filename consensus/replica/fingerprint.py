"""A replica's fingerprint. It is equal on two nodes if both applied the same entries with the same effect.

The cost depends on how many rows an entry wrote, not on the size of the state. The first part is a sum of the hashes of
all rows, in which a written row's new hash replaces the old one (MSet-Add-Hash: Clarke et al., "Incremental Multiset
Hash Functions", 2003). The second part is a hash chain over each entry's bytes, its answer and the sum after it, so a
single difference is visible for ever. The sum is checked against the rows whenever a snapshot is written or read.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from functools import cache
from typing import Any

from msgspec import Struct

from consensus.outcomes import AnyOutcome
from consensus.replica.row_encoding import encode_stored
from consensus.store.state import State

HASH_BYTES = 16
_MODULUS = 1 << (8 * HASH_BYTES)


class Fingerprint(Struct, frozen=True):
    """`rows` is the sum of the hashes of all rows, and `chain` the hash chain over all entries."""

    rows: int = 0
    chain: bytes = b""

    def advance(self, index: int, data: bytes, outcome: AnyOutcome | None, rows: int) -> Fingerprint:
        """Return the fingerprint after the entry `data` was applied with `outcome`, which is None for a part but the
        last."""
        link = (self.chain, index, outcome, rows.to_bytes(HASH_BYTES, "little"))
        chain = hashlib.blake2b(encode_stored(link), digest_size=HASH_BYTES)
        chain.update(data)
        return Fingerprint(rows, chain.digest())


def encode_row(table: str, key: Any, row: Struct) -> bytes:
    """Return the encoding of a row in snapshots.

    That of a spec includes its key, because the spec has no app and revision.
    """
    return encode_stored((*key, row) if table == "specs" else row)


def hash_row(table: str, encoded: bytes | memoryview) -> int:
    hasher = _make_hasher(table).copy()
    hasher.update(encoded)
    return int.from_bytes(hasher.digest(), "little")


@cache
def _make_hasher(table: str) -> hashlib.blake2b:
    """Return a table's hash without data. Copying it takes a fraction of the time of setting one up."""
    return hashlib.blake2b(digest_size=HASH_BYTES, person=table.encode())


def add(rows: int, row: int) -> int:
    """Return the sum with one more row's hash."""
    return (rows + row) % _MODULUS


def update_row_sum(rows: int, before: State, after: State, written: Iterable[tuple[str, Any]]) -> int:
    """Return the sum of the state `after`. `rows` is that of `before`, and only the rows `written` can differ."""
    for table, key in written:
        old, new = find_row(before, table, key), find_row(after, table, key)
        if old is new:
            continue
        if old is not None:
            rows -= hash_row(table, encode_row(table, key, old))
        if new is not None:
            rows += hash_row(table, encode_row(table, key, new))
    return rows % _MODULUS


def sum_rows(state: State, tables: Iterable[str]) -> int:
    """Return the sum over all rows of `tables`. This is slow, and only for a state that was not made by entries."""
    cluster = [] if state.cluster is None else [encode_row("cluster", "", state.cluster)]
    total = sum(hash_row("cluster", row) for row in cluster)
    for table in tables:
        total += sum(hash_row(table, encode_row(table, key, row)) for key, row in getattr(state, table).items())
    return total % _MODULUS


def find_row(state: State, table: str, key: Any) -> Struct | None:
    """Return the row with this key, or None."""
    row: Struct | None = state.cluster if table == "cluster" else getattr(state, table).get(key)
    return row
