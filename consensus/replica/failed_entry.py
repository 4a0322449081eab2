"""Describes a Raft entry that the state machine failed to apply, omitting values that may be secret."""

import traceback
from pathlib import Path

import msgspec
from msgspec import Struct

from consensus.log.entry import CommandId, Entry, NewerEntry

_NAMING_FIELDS = ("name", "app", "node_id", "key")
_NAMED_PARTS = ("spec", "row")
_NAME_LENGTH = 100


class FailedEntry(Struct, frozen=True, kw_only=True):
    """A log entry that raised an error when it was applied.

    Attributes:
        command_id: the command's id, or None if even that cannot be decoded.
        command: the command's type, with the name of its object and the user who issued it, where available.
        error: the error's type and the source location that raised it.
        is_newer: whether a newer version wrote the entry. If so, the entry is valid and this node needs an upgrade.
    """

    index: int
    command_id: CommandId | None
    command: str
    error: str
    is_newer: bool

    def __str__(self) -> str:
        return f"cannot apply entry {self.index} ({self.command}): {self.error}"


class _CommandTag(Struct, frozen=True):
    type: str


class _EntryHeader(Struct, frozen=True):
    """The id and command type of an entry, which can be decoded even if the command's fields are invalid."""

    id: CommandId
    command: _CommandTag


def describe_failed_entry(index: int, entry: Entry | bytes, error: Exception) -> FailedEntry:
    """Describe the failure of the entry at `index`. Pass the raw bytes as `entry` if decoding failed."""
    if isinstance(entry, bytes) and isinstance(error, msgspec.DecodeError):
        # Safe to show: msgspec's messages contain type and field names, but no values except tags and enums.
        reason = str(error)
    else:
        place = traceback.extract_tb(error.__traceback__)[-1]
        file = "/".join(Path(place.filename).parts[-2:])
        reason = f"{type(error).__name__} in {place.name} at {file}:{place.lineno}"
    command_id, command = _read_head(entry) if isinstance(entry, bytes) else (entry.id, _describe_command(entry))
    return FailedEntry(
        index=index,
        command_id=command_id,
        command=command,
        error=reason,
        is_newer=isinstance(error, NewerEntry),
    )


def _read_head(data: bytes) -> tuple[CommandId | None, str]:
    try:
        head = msgspec.msgpack.decode(data, type=_EntryHeader)
    except msgspec.DecodeError:
        return None, "unknown command"
    return head.id, head.command.type[:_NAME_LENGTH]


def _describe_command(entry: Entry) -> str:
    command = entry.command
    holders = (command, *(getattr(command, part, None) for part in _NAMED_PARTS))
    names = (getattr(holder, field, None) for holder in holders for field in _NAMING_FIELDS)
    name = next((each for each in names if isinstance(each, str) and each), None)
    text = type(command).__name__ if name is None else f"{type(command).__name__} {name[:_NAME_LENGTH]!r}"
    return text if entry.origin is None else f"{text} by {entry.origin.user_id}"
