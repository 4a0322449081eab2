"""Persists Raft's current term and vote in the `votes` file.

Both are durable before any message that depends on them is sent (Raft paper, figure 2).

The file also records the number of the newest log segment, before any entry in that segment is acknowledged. Startup
can then detect a lost segment even if the file that records the log's durable length was lost too. It can also detect
that the log was replaced by an older copy.
"""

from pathlib import Path

import msgspec

from .durable_file import read_checksummed, write_checksummed
from .errors import StorageDamaged

_MAGIC = b"HMVOTES1"


class TermAndVote(msgspec.Struct, frozen=True):
    """The newest term that this node knows, and the node that it voted for in that term."""

    term: int = 0
    voted_for: str | None = None


class _StoredVotes(msgspec.Struct, frozen=True, array_like=True):
    """The on-disk format. Earlier versions neither write nor read `segment`."""

    term: int = 0
    voted_for: str | None = None
    segment: int = 0


class VoteFile:
    """The votes file and its cached content. Methods block on fsync, so call them from one worker thread."""

    def __init__(self, path: Path, votes: TermAndVote, segment: int) -> None:
        self._path = path
        self.votes = votes
        self.segment = segment

    def keep(self, votes: TermAndVote) -> None:
        """Write term and vote durably. After an OSError the file still has the old ones."""
        self._save(votes, self.segment)
        self.votes = votes

    def save_segment_number(self, number: int) -> None:
        """Durably write the newest segment's number. After an `OSError` the file keeps its old content."""
        self._save(self.votes, number)
        self.segment = number

    def _save(self, votes: TermAndVote, segment: int) -> None:
        content = _StoredVotes(votes.term, votes.voted_for, segment)
        write_checksummed(self._path, _MAGIC, [msgspec.msgpack.encode(content)])


def create_vote_file(path: Path, votes: TermAndVote) -> None:
    """Durably create the votes file. Blocks."""
    VoteFile(path, votes, 0).keep(votes)


def load_vote_file(path: Path) -> VoteFile:
    """Read the votes file. Blocks.

    A missing file counts as corruption, because the node could then vote twice in one term.

    Raises:
        StorageDamaged: the file is missing or corrupt.
    """
    try:
        content = msgspec.msgpack.decode(read_checksummed(path, _MAGIC), type=_StoredVotes)
        return VoteFile(path, TermAndVote(content.term, content.voted_for), content.segment)
    except FileNotFoundError:
        raise StorageDamaged(path, "the file with this node's votes is missing") from None
    except msgspec.DecodeError as error:
        raise StorageDamaged(path, f"it cannot be read ({error})") from error
