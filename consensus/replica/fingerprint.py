"""The replica fingerprint: an incremental hash of the cluster state that detects diverged nodes.

Two nodes have the same fingerprint if they applied the same entries with the same effects. Updating it costs time in
proportion to the rows that an entry wrote, not to the size of the state.

The first part is the sum of the hashes of all rows, in which a written row's new hash replaces its old one
(MSet-Add-Hash: Clarke et al., "Incremental Multiset Hash Functions", 2003). The second part is a hash chain over each
entry's bytes, its outcome and the resulting sum, so a single difference stays visible forever. The sum is verified
against the rows whenever a snapshot is written or read.
"""

import hashlib
from collections.abc import Iterable
from functools import cache
from typing import Any

from msgspec import Struct

from consensus.outcomes import AnyOutcome
from consensus.replica.row_encoding import encode_with_stable_headers
from consensus.store.state import State

HASH_BYTES = 16
_MODULUS = 1 << (8 * HASH_BYTES)


class Fingerprint(Struct, frozen=True):
    """A state hash: `rows` is the sum of all row hashes, and `chain` is the hash chain over all entries."""

    rows: int = 0
    chain: bytes = b""

    def after_entry(self, index: int, data: bytes, outcome: AnyOutcome | None, rows: int) -> Fingerprint:
        """Return the fingerprint after the entry `data` was applied with `outcome`.

        If a command is split over several entries, `outcome` is None for all but the last.
        """
        link = (self.chain, index, outcome, rows.to_bytes(HASH_BYTES, "little"))
        chain = hashlib.blake2b(encode_with_stable_headers(link), digest_size=HASH_BYTES)
        chain.update(data)
        return Fingerprint(rows, chain.digest())


def encode_row(table: str, key: Any, row: Struct) -> bytes:
    """Encode a row as it is stored in snapshots.

    Rows of the `specs` table include their key, because an app spec does not contain its app and revision.
    """
    return encode_with_stable_headers((*key, row) if table == "specs" else row)


def hash_row(table: str, encoded: bytes | memoryview) -> int:
    hasher = _make_hasher(table).copy()
    hasher.update(encoded)
    return int.from_bytes(hasher.digest(), "little")


@cache
def _make_hasher(table: str) -> hashlib.blake2b:
    """Return a cached empty hasher for a table. Copying it is much faster than creating a new one."""
    return hashlib.blake2b(digest_size=HASH_BYTES, person=table.encode())


def add(rows: int, row: int) -> int:
    """Add one row's hash to the sum."""
    return (rows + row) % _MODULUS


def update_row_hash_sum(rows: int, before: State, after: State, written: Iterable[tuple[str, Any]]) -> int:
    """Return the row hash sum of `after`, given the sum `rows` of `before` and the keys of the `written` rows."""
    for table, key in written:
        old, new = find_row(before, table, key), find_row(after, table, key)
        if old is new:
            continue
        if old is not None:
            rows -= hash_row(table, encode_row(table, key, old))
        if new is not None:
            rows += hash_row(table, encode_row(table, key, new))
    return rows % _MODULUS


def sum_row_hashes(state: State, tables: Iterable[str]) -> int:
    """Compute the hash sum of all rows in `tables` from scratch.

    This is slow, and meant only for a state that was not built by applying entries.
    """
    cluster = [] if state.cluster is None else [encode_row("cluster", "", state.cluster)]
    total = sum(hash_row("cluster", row) for row in cluster)
    for table in tables:
        total += sum(hash_row(table, encode_row(table, key, row)) for key, row in getattr(state, table).items())
    return total % _MODULUS


def find_row(state: State, table: str, key: Any) -> Struct | None:
    """Return the row with this key, or None."""
    row: Struct | None = state.cluster if table == "cluster" else getattr(state, table).get(key)
    return row
