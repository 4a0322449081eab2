"""The DNS standby's copy of the cluster state rows that DNS answers depend on. Does no I/O.

The standby is the process that answers queries while the daemon is down. It runs the same code on the same rows as the
daemon, so both give the same answers. It keeps the rows encoded, which takes a fraction of the memory, until it has to
answer.
"""

from collections.abc import Iterable, Iterator, Set
from itertools import islice
from typing import Any

import msgspec
from msgspec import Struct

from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.clone import Clone
from consensus.model.cluster import Cluster
from consensus.model.name_claim import NameClaim
from consensus.model.node import Node
from consensus.model.service import Service
from consensus.model.task import Task
from consensus.model.tenant import Tenant
from consensus.replica.fingerprint import find_row
from consensus.store.index_rebuild import rebuild_indexes
from consensus.store.persistent_map import Map
from consensus.store.state import State

ROW_TYPES: dict[str, type[Struct]] = {
    "cluster": Cluster,
    "nodes": Node,
    "apps": App,
    "specs": AppSpec,
    "tasks": Task,
    "services": Service,
    "tenants": Tenant,
    "clones": Clone,
    "name_claims": NameClaim,
}
"""The tables that the resolver reads."""
_ROWS_PER_UPDATE = 50
"""The number of rows per update message. Encoding this many takes at most about 1 ms."""

RowKey = tuple[str, Any]
"""A table, and a key in it."""


class BatchCommitMarker(Struct, frozen=True):
    """The marker that completes a batch of updates.

    It carries the state's log index and the nodes that gossip considers dead.
    """

    index: int
    dead: frozenset[str]


class RowUpdateBatch(Struct, frozen=True):
    """A batch of row changes, which take effect atomically at the next `BatchCommitMarker`.

    Each row is `(table, key, encoded row)`, where None deletes the row.
    """

    rows: list[tuple[str, str | tuple[str, int], bytes | None]]
    commit: BatchCommitMarker | None = None


def list_keys(state: State) -> Iterator[RowKey]:
    """Yield the keys of all rows of `state` that the standby needs."""
    for table in ROW_TYPES:
        yield from ((table, key) for key in ([""] if table == "cluster" else getattr(state, table)))


def encode_updates(state: State, keys: Iterable[RowKey], index: int, dead: Set[str]) -> Iterator[bytes]:
    """Yield the messages that update the rows `keys` in a copy to match `state`, ending with a commit."""
    remaining = iter(keys)
    while chunk := list(islice(remaining, _ROWS_PER_UPDATE)):
        rows = ((table, key, find_row(state, table, key)) for table, key in chunk)
        encoded = [(table, key, None if row is None else msgspec.msgpack.encode(row)) for table, key, row in rows]
        yield msgspec.msgpack.encode(RowUpdateBatch(encoded))
    yield msgspec.msgpack.encode(RowUpdateBatch([], BatchCommitMarker(index, frozenset(dead))))


class StateCopy:
    """The standby's encoded copy of the rows.

    `commit` is the last commit applied, or None while the copy is still incomplete.
    """

    def __init__(self) -> None:
        self._tables: dict[str, dict[Any, bytes]] = {table: {} for table in ROW_TYPES}
        self._uncommitted: list[RowUpdateBatch] = []
        self.commit: BatchCommitMarker | None = None

    def apply(self, message: bytes) -> bool:
        """Apply a message from `encode_updates`, and return whether it committed a change."""
        update = msgspec.msgpack.decode(message, type=RowUpdateBatch)
        self._uncommitted.append(update)
        if update.commit is None:
            return False
        for table, key, row in (row for each in self._uncommitted for row in each.rows):
            if row is None:
                self._tables[table].pop(key, None)
            else:
                self._tables[table][key] = row
        self._uncommitted.clear()
        self.commit = update.commit
        return True

    def decode(self) -> State:
        """Decode the rows into a `State` as of the last commit. Tables that are not copied are empty."""
        tables: dict[str, Any] = {}
        for table, rows in self._tables.items():
            decoder = msgspec.msgpack.Decoder(ROW_TYPES[table])
            tables[table] = Map((key, decoder.decode(row)) for key, row in rows.items())
        return rebuild_indexes(State(cluster=tables.pop("cluster").get(""), **tables))
