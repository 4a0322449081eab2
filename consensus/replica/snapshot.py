"""The snapshot format of the replicated state machine.

A snapshot is a sequence of chunks: `length (4) | msgpack of (table, msgpack of a list of rows)`. The chunks are small,
so that a worker thread that encodes a large state releases the GIL between them. The order of the rows depends only on
their keys, so equal states have equal encodings. The header holds the state's fingerprint (its hash), which is verified
against the rows when a snapshot is written and when it is read.
"""

import struct
import zlib
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus.log import feature_levels
from consensus.log.entry import Part
from consensus.model.app_spec import AppSpec
from consensus.model.cluster import Cluster
from consensus.model.event import Event
from consensus.outcomes import AnyOutcome
from consensus.replica.event_history import EventLogSnapshot
from consensus.replica.fingerprint import HASH_BYTES, Fingerprint, add, encode_row, hash_row
from consensus.store.index_rebuild import rebuild_indexes
from consensus.store.persistent_map import Map
from consensus.store.state import State
from consensus.store.tables import TABLES

SCHEMA = 3
_ROWS_PER_CHUNK = 50
"""Maximum rows per chunk. This many tasks encode in about 0.1 ms, and as many large specs in 1 ms.

Larger chunks would delay the event loop.
"""
_BYTES_PER_CHUNK = 1 << 20
"""A chunk ends with the row that reaches this size. Secrets and config files can be 500 KiB each."""
_LENGTH = struct.Struct("<I")
_BUCKETS = 1024


class StateDamaged(ValueError):
    """The state's rows do not match its fingerprint (the stored hash of the state)."""


class SessionRecord(Struct, frozen=True):
    """The saved outcomes of one proposer's commands, which let a retried command be deduplicated."""

    session: str
    last_used_s: float
    answered_below: int
    answers: dict[int, AnyOutcome]


class StateSnapshot(Struct, frozen=True, kw_only=True):
    """The decoded content of a snapshot. It is immutable, so another thread can encode it."""

    index: int
    fingerprint: Fingerprint
    state: State
    sessions: list[SessionRecord]
    parts: list[Part]
    history: EventLogSnapshot


class _SnapshotHeader(Struct, frozen=True):
    schema: int
    index: int
    forgotten: tuple[int, int] | None
    rows: bytes | None = None
    chain: bytes = b""
    level: int = 1


class _SpecRow(Struct, frozen=True, array_like=True):
    app: str
    revision: int
    spec: AppSpec


KEYED_TABLES = (*TABLES, "specs")
_ROW_TYPES: dict[str, type[Any]] = {
    **{name: table.row for name, table in TABLES.items()},
    "cluster": Cluster,
    "specs": _SpecRow,
    "sessions": SessionRecord,
    "parts": Part,
    "events": Event,
}
_FINGERPRINTED = frozenset({"cluster", *KEYED_TABLES})
_chunk_decoder = msgspec.msgpack.Decoder(tuple[str, memoryview])
_raw_rows_decoder = msgspec.msgpack.Decoder(list[msgspec.Raw])
_DECODERS = {name: msgspec.msgpack.Decoder(row) for name, row in _ROW_TYPES.items()}
_ARRAY = struct.Struct(">BH")
_ARRAY_16 = 0xDC
"""The msgpack type of an array with a length of two bytes."""


def encode(image: StateSnapshot) -> Iterator[bytes]:
    """Yield a snapshot's encoding in chunks. Meant to run in a worker thread.

    Raises `StateDamaged` after the last chunk if the rows do not match the fingerprint.
    """
    forgotten, expected = image.history.forgotten, image.fingerprint
    head = _SnapshotHeader(
        SCHEMA,
        image.index,
        None if forgotten is None else (forgotten.index, forgotten.number),
        expected.rows.to_bytes(HASH_BYTES, "little"),
        expected.chain,
        image.state.feature_level,
    )
    yield _encode_chunk("head", msgspec.msgpack.encode(head))
    actual = 0
    for table, rows in _encode_tables(image):
        for chunk in _group_rows_into_chunks(rows):
            if table in _FINGERPRINTED:
                for row in chunk:
                    actual = add(actual, hash_row(table, row))
            yield _encode_chunk(table, b"".join((_ARRAY.pack(_ARRAY_16, len(chunk)), *chunk)))
    if actual != expected.rows:
        raise StateDamaged(f"the state at index {image.index} does not match its fingerprint")


def _group_rows_into_chunks(rows: Iterable[bytes]) -> Iterator[list[bytes]]:
    """Group encoded rows into chunks."""
    chunk: list[bytes] = []
    size = 0
    for row in rows:
        chunk.append(row)
        size += len(row)
        if len(chunk) == _ROWS_PER_CHUNK or size >= _BYTES_PER_CHUNK:
            yield chunk
            chunk, size = [], 0
    if chunk:
        yield chunk


def _encode_chunk(table: str, rows: bytes) -> bytes:
    body = msgspec.msgpack.encode((table, rows))
    return _LENGTH.pack(len(body)) + body


def _split_chunks(data: bytes | memoryview) -> Iterator[tuple[str, memoryview]]:
    view, at = memoryview(data), 0
    while at < len(view):
        try:
            (length,) = _LENGTH.unpack_from(view, at)
        except struct.error as error:
            raise ValueError("not a snapshot: it is truncated") from error
        at += _LENGTH.size
        if at + length > len(view):
            raise ValueError("not a snapshot: it is truncated")
        yield _chunk_decoder.decode(view[at : at + length])
        at += length


def _order_keys_stably[K](keys: Iterable[K]) -> Iterator[K]:
    """Yield the keys in an order that is the same on all nodes.

    Sorting 300,000 keys at once would block the event loop for 0.2 s, so they are sorted in buckets.
    """
    buckets: dict[int, list[K]] = {}
    for key in keys:
        buckets.setdefault(zlib.crc32(str(key).encode()) % _BUCKETS, []).append(key)
    for number in sorted(buckets):
        yield from sorted(buckets[number])  # type: ignore[type-var]


def _encode_tables(image: StateSnapshot) -> Iterator[tuple[str, Iterator[bytes]]]:
    """Yield the encoded rows of each table."""
    state = image.state
    if state.cluster is not None:
        yield "cluster", iter([encode_row("cluster", "", state.cluster)])
    for table in KEYED_TABLES:
        yield table, _encode_rows(table, getattr(state, table))
    yield "sessions", map(msgspec.msgpack.encode, image.sessions)
    yield "parts", map(msgspec.msgpack.encode, image.parts)
    yield "events", map(msgspec.msgpack.encode, image.history.events)


def _encode_rows(table: str, rows: Map[Any, Any]) -> Iterator[bytes]:
    return (encode_row(table, key, rows[key]) for key in _order_keys_stably(rows))


def decode_row(table: str, data: bytes | memoryview | msgspec.Raw) -> Any:
    """Decode the output of `encode_row`. Raises `msgspec.DecodeError`.

    A row of the `specs` table is returned as (app, revision, spec).
    """
    return _DECODERS[table].decode(data)


def decode(data: bytes | memoryview) -> StateSnapshot:
    """Decode a snapshot.

    Raises:
        ValueError: the data is not a snapshot, or has a newer schema than this version supports.
        StateDamaged: the rows do not match the fingerprint.
    """
    pieces = _split_chunks(data)
    table, body = next(pieces, ("", memoryview(b"")))
    if table != "head":
        raise ValueError("not a snapshot: it has no head")
    head = msgspec.msgpack.decode(body, type=_SnapshotHeader)
    if head.schema > SCHEMA:
        raise ValueError(f"the snapshot has schema {head.schema}, this version knows {SCHEMA}: upgrade this node")
    if head.level > feature_levels.LEVEL:
        raise ValueError(feature_levels.describe_unsupported_level(head.level, "the snapshot"))
    rows: dict[str, list[Any]] = {name: [] for name in _ROW_TYPES}
    actual = 0
    for table, body in pieces:
        if table not in rows:
            raise ValueError(f"the snapshot has a table {table!r}, which this version does not know: upgrade this node")
        for raw in _raw_rows_decoder.decode(body):
            if table in _FINGERPRINTED:
                actual = add(actual, hash_row(table, raw))
            rows[table].append(decode_row(table, raw))
    if head.rows is not None and actual != int.from_bytes(head.rows, "little"):
        raise StateDamaged(f"the rows of the snapshot at index {head.index} do not match its fingerprint")
    tables = {name: Map((getattr(row, table.key), row) for row in rows[name]) for name, table in TABLES.items()}
    state = replace(
        State(),
        cluster=rows["cluster"][0] if rows["cluster"] else None,
        specs=Map(((row.app, row.revision), row.spec) for row in rows["specs"]),
        **tables,
    )
    return StateSnapshot(
        index=head.index,
        fingerprint=Fingerprint(actual, head.chain),
        state=rebuild_indexes(state),
        sessions=rows["sessions"],
        parts=rows["parts"],
        history=EventLogSnapshot.from_events(rows["events"], head.forgotten),
    )
