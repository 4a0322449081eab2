"""Creates and opens a Raft node's data directory, and checks that its files are consistent.

- `identity`: the node's id, the voters, and its admission.
- `votes`: term and vote.
- `log`: a folder with the log's segments.
- `snapshot`: the state at some index.
- `committed`: the newest entry that is known to be committed.
- `lock`: locked while a process uses the directory.

All functions block: call them in a worker thread.
"""

import os
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from consensus.atomic_files import sync_directory
from consensus.raft.commit_index_file import read_commit_mark, write_commit_mark
from consensus.raft.legacy_journal_migration import convert_one_file_journal
from consensus.raft.log_record import NO_OP, Entry
from consensus.raft.vote_file import TermAndVote, create_vote_file, load_vote_file

from .errors import StorageDamaged, StorageMisused
from .journal import Journal
from .journal_segments import SEGMENT_BYTES, JournalSegments, create_segmented_log, open_segmented_log
from .snapshot import Snapshot, make_snapshot_base_entry, read_snapshot
from .snapshot_store import SnapshotStore
from .voter_set import Admission, Identity, VoterHistory, VoterSet, decode_change, load_identity, save_identity


class Storage:
    """An opened data directory."""

    def __init__(
        self,
        data_dir: Path,
        lock: int,
        journal: Journal,
        voters: VoterHistory,
        snapshot: Snapshot | None,
        identity: Identity,
    ) -> None:
        self._identity = identity
        self._data_dir = data_dir
        self._lock = lock
        self.journal = journal
        self.voters = voters
        self.snapshot = snapshot
        header = snapshot.header if snapshot is not None else None
        self.snapshots = SnapshotStore(data_dir / "snapshot", header)

    @property
    def applied_index(self) -> int:
        """The snapshot's index or, without a snapshot, the index of the log's initial no-op entry."""
        return self.snapshots.index or self.journal.first.index

    def read_commit_index(self) -> int:
        """Return the index of the newest entry in the log that is known to be committed."""
        index, term = read_commit_mark(self._data_dir)
        is_in_log = self.journal.has_index(index) and self.journal.entry_at(index).term == term
        return max(self.applied_index, index if is_in_log else 0)

    @property
    def committed_voters(self) -> tuple[int, VoterSet]:
        """The index and members of the newest voter set known to be committed, from `identity` or the snapshot."""
        if self._identity.index > self.applied_index or self.snapshots.header is None:
            return self._identity.index, self._identity.voters
        return self.applied_index, self.snapshots.header.voters

    @property
    def admission(self) -> Admission:
        return self._identity.admission

    def save_voters(self, index: int, voters: VoterSet) -> None:
        """Save the committed voter set for the next start."""
        self._identity = replace(self._identity, voters=voters, index=index)
        save_identity(self._data_dir / "identity", self._identity)

    def close(self) -> None:
        self.journal.close()
        os.close(self._lock)


def has_identity(data_dir: Path) -> bool:
    """Return whether the directory has been initialised for a node."""
    return (data_dir / "identity").exists()


def _has_log(data_dir: Path) -> bool:
    return (data_dir / "log").exists() or (data_dir / "journal").exists()


def create_storage(data_dir: Path, node_id: str, voters: Sequence[str], joined_at: tuple[int, int] = (0, 0)) -> None:
    """Create the files for a first start: an empty log, no vote, and the known `voters`.

    `joined_at` is the term and the index of the node's `Admission`.

    Raises:
        StorageMisused: the directory already has a node's files.
    """
    data_dir.mkdir(parents=True, exist_ok=True)
    used = has_identity(data_dir) or (data_dir / "snapshot").exists()
    if not used and _has_log(data_dir):
        # An interrupted first start leaves an empty log. Allow it to be retried.
        convert_one_file_journal(data_dir, data_dir / "log", SEGMENT_BYTES)
        segments, entries = open_segmented_log(data_dir / "log")
        segments.close()
        used = len(entries) > 1
    if used:
        raise StorageMisused(f"{data_dir} already has a node's files; start that node without bootstrapping or joining")
    create_vote_file(data_dir / "votes", TermAndVote())
    write_commit_mark(data_dir, 0, 0)
    create_segmented_log(data_dir / "log", [Entry(NO_OP, 1, 0)])
    admission = Admission(tuple(sorted(voters)), *joined_at)
    save_identity(data_dir / "identity", Identity(node_id, admission.voters, admission=admission))
    sync_directory(data_dir.parent)


def open_storage(data_dir: Path, node_id: str, segment_bytes: int = SEGMENT_BYTES) -> Storage:
    """Lock and open an existing data directory. `segment_bytes` limits the size of new log segments.

    Raises:
        StorageMisused: the directory is empty, belongs to another node, or is in use by another process.
        StorageDamaged: a file is missing or damaged.
    """
    lock = _lock(data_dir)
    try:
        return _open_locked_data_dir(data_dir, node_id, lock, segment_bytes)
    except BaseException:
        os.close(lock)
        raise


def _lock(data_dir: Path) -> int:
    import fcntl  # noqa: PLC0415 (Windows has none, and the CLI uses this package there to read backups)

    if not data_dir.is_dir():
        raise StorageMisused(f"{data_dir} does not exist; bootstrap a cluster or join one first")
    lock = os.open(data_dir / "lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        raise StorageMisused(f"{data_dir} is in use by another process") from None
    return lock


def _open_locked_data_dir(data_dir: Path, node_id: str, lock: int, segment_bytes: int) -> Storage:
    identity = _load_and_check_identity(data_dir, node_id)
    votes = load_vote_file(data_dir / "votes")
    snapshot = _read_snapshot_if_present(data_dir / "snapshot")
    convert_one_file_journal(data_dir, data_dir / "log", segment_bytes)
    segments, entries = open_segmented_log(data_dir / "log", segment_bytes, votes.segment)
    segments.keep_newest = votes.save_segment_number
    try:
        entries = _align_log_with_snapshot(data_dir, snapshot, segments, entries)
    except BaseException:
        segments.close()
        raise
    voters = _build_voter_history(identity, snapshot, entries)
    journal = Journal(segments, entries, votes.votes, votes.keep)
    return Storage(data_dir, lock, journal, voters, snapshot, identity)


def _load_and_check_identity(data_dir: Path, node_id: str) -> Identity:
    path = data_dir / "identity"
    try:
        identity = load_identity(path)
    except FileNotFoundError:
        if _has_log(data_dir) or (data_dir / "snapshot").exists():
            raise StorageDamaged(path, "the file with this node's identity is missing") from None
        raise StorageMisused(f"{data_dir} is empty; bootstrap a cluster or join one first") from None
    if identity.node_id != node_id:
        raise StorageMisused(f"{data_dir} belongs to node {identity.node_id}, not to {node_id}")
    return identity


def _read_snapshot_if_present(path: Path) -> Snapshot | None:
    try:
        return read_snapshot(path)
    except FileNotFoundError:
        return None


def _align_log_with_snapshot(
    data_dir: Path, snapshot: Snapshot | None, segments: JournalSegments, entries: list[Entry]
) -> list[Entry]:
    """Check that there is no gap between the snapshot and the log, and return the log's entries.

    If the log does not contain the snapshot's last entry, reset the log to start at the snapshot.
    """
    first, last = entries[0], entries[-1]
    path = data_dir / "snapshot"
    if snapshot is None:
        if first.index > 1:
            raise StorageDamaged(path, f"it is missing, and the log begins only at entry {first.index}")
        return entries
    header = snapshot.header
    if header.index < first.index:
        raise StorageDamaged(path, f"it ends at entry {header.index}, and the log begins only at {first.index}")
    if header.index <= last.index and entries[header.index - first.index].term == header.term:
        return entries
    # The node stopped after installing a leader's snapshot, but before resetting its log.
    entries = [make_snapshot_base_entry(header)]
    segments.restart(entries[0])
    return entries


def _build_voter_history(identity: Identity, snapshot: Snapshot | None, entries: list[Entry]) -> VoterHistory:
    if snapshot is None:
        history = VoterHistory(entries[0].index, identity.voters)
    else:
        history = VoterHistory(snapshot.header.index, snapshot.header.voters)
    since = 0 if snapshot is None else snapshot.header.index
    for entry in entries:
        if entry.index > since and (change := decode_change(entry.command)) is not None:
            history.append(entry.index, change.voters)
    return history
