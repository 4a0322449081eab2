"""Raft snapshot files: a header and the encoded state, checksummed and replaced atomically."""

import itertools
import struct
from collections.abc import Iterable
from pathlib import Path

import msgspec

from consensus.raft.log_record import NO_OP, Entry

from .durable_file import read_checksummed, rename_durably, verify_checksummed, write_checksummed_chunks
from .errors import StorageDamaged
from .voter_set import VoterSet

_MAGIC = b"HMSNAPS1"
_LENGTH = struct.Struct("<I")


class SnapshotHeader(msgspec.Struct, frozen=True):
    """Snapshot metadata: the index and term of the last included entry, and the voter set at that index."""

    index: int
    term: int
    voters: VoterSet


class Snapshot(msgspec.Struct, frozen=True):
    """A snapshot in memory."""

    header: SnapshotHeader
    state: memoryview


def make_snapshot_base_entry(header: SnapshotHeader) -> Entry:
    """Return the placeholder first entry of a log that follows the snapshot.

    Only its index and term matter: it is never applied.
    """
    return Entry(NO_OP, header.index, header.term)


def write_snapshot(path: Path, header: SnapshotHeader, state: Iterable[bytes]) -> int:
    """Durably replace the snapshot file with the chunks in `state`. Blocks, and returns the size in bytes."""
    head = msgspec.msgpack.encode(header)
    return write_checksummed_chunks(path, _MAGIC, itertools.chain([_LENGTH.pack(len(head)) + head], state))


def read_snapshot(path: Path) -> Snapshot:
    """Read a snapshot file; blocks. Raises FileNotFoundError or StorageDamaged."""
    return _decode(path, read_checksummed(path, _MAGIC))


def install_snapshot_file(path: Path, source: Path) -> Snapshot:
    """Validate the received file `source`, and durably install it as the snapshot file. Blocks.

    Raises:
        StorageDamaged: `source` is damaged.
    """
    snapshot = _decode(source, verify_checksummed(source, source.read_bytes(), _MAGIC))
    rename_durably(source, path)
    return snapshot


def _decode(path: Path, payload: memoryview) -> Snapshot:
    try:
        (length,) = _LENGTH.unpack_from(payload)
        end = _LENGTH.size + length
        header = msgspec.msgpack.decode(payload[_LENGTH.size : end], type=SnapshotHeader)
    except (struct.error, msgspec.DecodeError) as error:
        raise StorageDamaged(path, f"its header cannot be read ({error})") from error
    return Snapshot(header, payload[end:])
