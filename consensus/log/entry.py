"""The encoding of commands in the Raft log.

Entries are msgpack maps, so that fields added later get their defaults when old entries are decoded.
"""

import msgspec
from msgspec import Struct

from consensus.commands import AnyCommand
from consensus.log import feature_levels
from consensus.model.request_origin import Origin


class CommandId(Struct, frozen=True):
    """The unique id of a command: the proposer's session, and a number in it that begins at 1.

    The state machine applies each id once, and returns the saved outcome for any retry (Ongaro's thesis, §6.3).
    """

    session: str
    number: int


class Entry(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One command in the log.

    Attributes:
        answered_below: the proposer no longer needs the outcomes of commands with a lower number.
        time_s: the proposer's wall clock, in Unix seconds.
        origin: the user and the request, if a user asked for the command.
        level: the feature level that a node needs to apply the command.
    """

    id: CommandId
    answered_below: int = 1
    time_s: float
    command: AnyCommand
    origin: Origin | None = None
    level: int = 1


class Part(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One chunk of an `Entry` that is too large for a single log entry. The last chunk triggers applying it."""

    id: CommandId
    number: int
    of: int
    data: bytes


class NewerEntry(msgspec.DecodeError):
    """The entry needs a higher feature level than this version supports."""


MAX_ENTRY_BYTES = 128 * 1024
_PART_DATA_BYTES = MAX_ENTRY_BYTES - 1024
_ENTRY, _PART = b"\x01", b"\x02"


class _EntryFeatureLevel(Struct, frozen=True):
    """An entry's feature level alone, which can be decoded from entries of any version."""

    level: int = 1


_encoder = msgspec.msgpack.Encoder()
_entry_decoder = msgspec.msgpack.Decoder(Entry)
_level_decoder = msgspec.msgpack.Decoder(_EntryFeatureLevel)
_part_decoder = msgspec.msgpack.Decoder(Part)


def encode(entry: Entry) -> list[bytes]:
    """Encode `entry` as one or more log entries, which must be proposed in this order."""
    return _split_into_log_entries(entry, _encoder.encode(entry))


def encode_and_verify_decodable(entry: Entry) -> list[bytes]:
    """Encode `entry` as one or more log entries, and verify that they can be decoded.

    An undecodable entry would stop the state machines of all nodes. Structs validate their types and bounds only when
    they are decoded, so a command can be constructed with any value.

    Raises:
        ValueError: the entry has a value that its type does not allow. The message names the field.
    """
    try:
        data = _encoder.encode(entry)
        _entry_decoder.decode(data)
    except (OverflowError, UnicodeError, msgspec.ValidationError) as error:
        what, _, path = str(error).partition(" - at `")
        field = path.rstrip("`").removeprefix("$.command.") or "a value"
        raise ValueError(f"{field}: {what[:1].lower()}{what[1:]}") from None
    return _split_into_log_entries(entry, data)


def _split_into_log_entries(entry: Entry, data: bytes) -> list[bytes]:
    if len(data) < MAX_ENTRY_BYTES:
        return [_ENTRY + data]
    pieces = [data[i : i + _PART_DATA_BYTES] for i in range(0, len(data), _PART_DATA_BYTES)]
    return [
        _PART + _encoder.encode(Part(id=entry.id, number=n, of=len(pieces), data=piece))
        for n, piece in enumerate(pieces)
    ]


def decode(data: bytes) -> Entry | Part:
    """Decode one log entry.

    Raises:
        msgspec.DecodeError: this version does not know the entry.
    """
    if data[:1] == _ENTRY:
        return decode_entry(memoryview(data)[1:])
    if data[:1] == _PART:
        return _part_decoder.decode(memoryview(data)[1:])
    raise msgspec.DecodeError(f"unknown kind of log entry {data[:1]!r}")


def decode_entry(data: bytes | memoryview) -> Entry:
    """Decode a whole entry. Raises msgspec.DecodeError if this version does not know it."""
    try:
        entry = _entry_decoder.decode(data)
    except msgspec.DecodeError:
        # If the entry needs a higher feature level, report that instead, because it explains the error.
        _require_supported_feature_level(_level_decoder.decode(data).level)
        raise
    _require_supported_feature_level(entry.level)
    return entry


def _require_supported_feature_level(level: int) -> None:
    if level > feature_levels.LEVEL:
        raise NewerEntry(feature_levels.describe_unsupported_level(level, "the entry")) from None
