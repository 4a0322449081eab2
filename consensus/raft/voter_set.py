"""Raft membership: the voter set at each log index, derived from the log alone.

PySyncObj keeps one set beside the log, and reverts it when the log is truncated. The bootstrap members are not in its
log, so a node that joins through a seed address gets a wrong set. Here each membership entry contains the whole
resulting set, so one entry is enough to correct a node (Ongaro's dissertation, section 4.1: a server uses the latest
set in its log).
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Literal

import msgspec

from consensus.raft.log_record import MEMBERSHIP

from .durable_file import read_checksummed, write_checksummed
from .errors import StorageDamaged

_MAGIC = b"HMVOTER1"

VoterSet = tuple[str, ...]


class VoterChange(msgspec.Struct, frozen=True, array_like=True):
    """Body of a membership entry: the node that is added or removed, and the sorted voter set that results."""

    kind: Literal["add", "rem"]
    node_id: str
    voters: VoterSet


def make_voter_change(voters: VoterSet, kind: Literal["add", "rem"], node_id: str) -> VoterChange | None:
    """Return the change that adds or removes `node_id`, or None if it is a no-op or removes the last voter."""
    if (node_id in voters) == (kind == "add"):
        return None
    after = (*voters, node_id) if kind == "add" else tuple(v for v in voters if v != node_id)
    return VoterChange(kind, node_id, tuple(sorted(after))) if after else None


def encode_voter_change(change: VoterChange) -> bytes:
    """Encode a membership change as a log command."""
    return MEMBERSHIP + msgspec.msgpack.encode(change)


def decode_change(command: bytes) -> VoterChange | None:
    """Decode a membership change from a log command, or return None for other kinds of entry."""
    if command[:1] != MEMBERSHIP:
        return None
    return msgspec.msgpack.decode(command[1:], type=VoterChange)


class VoterHistory:
    """The voter set at the log's first entry and after each later membership entry."""

    def __init__(self, index: int, voters: Sequence[str]) -> None:
        self._steps: list[tuple[int, VoterSet]] = [(index, tuple(sorted(voters)))]

    @property
    def latest(self) -> VoterSet:
        """The newest set in the log. It is in force even before its entry is committed."""
        return self._steps[-1][1]

    @property
    def latest_index(self) -> int:
        """The index of the entry that established `latest`."""
        return self._steps[-1][0]

    def at(self, index: int) -> VoterSet:
        """Return the voter set in force after entry `index`."""
        return next((voters for since, voters in reversed(self._steps) if since <= index), self._steps[0][1])

    def append(self, index: int, voters: Sequence[str]) -> None:
        self._steps.append((index, tuple(sorted(voters))))

    def truncate_after(self, last_index: int) -> None:
        """Drop the voter sets after `last_index`, because the log was truncated there."""
        self._steps[1:] = [step for step in self._steps[1:] if step[0] <= last_index]

    def compact(self, index: int) -> None:
        """Drop the voter sets before `index`, because the log was compacted up to there."""
        base = (index, self.at(index))
        self._steps = [base, *(step for step in self._steps if step[0] > index)]

    def reset_to_snapshot(self, index: int, voters: Sequence[str]) -> None:
        """Reset the history to the voter set of an installed snapshot."""
        self._steps = [(index, tuple(sorted(voters)))]


class Admission(msgspec.Struct, frozen=True):
    """A committed entry from the time when a node joined with an empty log, and the voters of that time.

    Earlier voter sets may contain the node's id, but then mean an earlier machine with that name. The entry is zero
    if the node did not join, or if an older version admitted it.
    """

    voters: VoterSet = ()
    term: int = 0
    index: int = 0

    def is_reached_by(self, term: int, index: int) -> bool:
        """Return whether a log that ends at this position is at least as up to date as the entry (Raft paper, 5.4.1).

        The terms are compared first, because a forced recovery can continue the log from an earlier index.
        """
        return (term, index) >= (self.term, self.index)


class Identity(msgspec.Struct, frozen=True):
    """The node that owns a data directory, and the newest voter set known to be committed.

    `index` is the log index of that set's entry. Older sets are ignored while the log is replayed at startup.
    """

    node_id: str
    voters: VoterSet
    index: int = 0
    admission: Admission = Admission()


def save_identity(path: Path, identity: Identity) -> None:
    """Durably write the identity file. Blocks."""
    write_checksummed(path, _MAGIC, [msgspec.msgpack.encode(identity)])


def load_identity(path: Path) -> Identity:
    """Read the identity file. Blocks, and raises `FileNotFoundError` or `StorageDamaged`."""
    try:
        return msgspec.msgpack.decode(read_checksummed(path, _MAGIC), type=Identity)
    except msgspec.DecodeError as error:
        raise StorageDamaged(path, f"it cannot be read ({error})") from error
