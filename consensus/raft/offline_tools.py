"""Offline tools for a stopped Raft node's files: inspection, repair, and recovery from quorum loss.

All functions block. They take the data directory's lock, so that no daemon uses the files at the same time.
"""

import shutil
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from consensus.atomic_files import sync_directory
from consensus.raft.log_record import NO_OP, REGULAR, Entry
from consensus.raft.vote_file import TermAndVote, create_vote_file, load_vote_file

from .durable_file import replace_durably
from .snapshot import Snapshot, SnapshotHeader, make_snapshot_base_entry, write_snapshot
from .storage import Storage, create_storage, open_storage
from .voter_set import Identity, VoterChange, VoterSet, encode_voter_change, load_identity

_RECOVERY_TERM_JUMP = 1000
"""How far a forced recovery advances the term.

Old voters that were merely partitioned keep holding elections. If they reached a higher term, they would stop the
recovered node. If they reached the same term, their entries would be mistaken for the recovered node's.
"""


class DataDirSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of a Raft data directory.

    The log ends at `last_index`, and entries up to `committed_index` are known to be committed.
    """

    node_id: str
    term: int
    voted_for: str | None
    voters: VoterSet
    snapshot_index: int
    snapshot_bytes: int
    segments: int
    first_index: int
    committed_index: int
    last_index: int
    last_term: int


def inspect(data_dir: Path) -> DataDirSummary:
    """Return a summary of a stopped node's data directory.

    Raises:
        StorageDamaged: a file is missing or damaged.
        StorageMisused: no node's files are there, or a daemon uses them.
    """
    storage = _open_node_storage(data_dir)
    try:
        votes, snapshot = load_vote_file(data_dir / "votes").votes, storage.snapshot
        return DataDirSummary(
            node_id=load_identity(data_dir / "identity").node_id,
            term=votes.term,
            voted_for=votes.voted_for,
            voters=storage.voters.latest,
            snapshot_index=storage.snapshots.index,
            snapshot_bytes=0 if snapshot is None else len(snapshot.state),
            segments=storage.journal.segment_count,
            first_index=storage.journal.first.index,
            committed_index=storage.read_commit_index(),
            last_index=storage.journal.last.index,
            last_term=storage.journal.last.term,
        )
    finally:
        storage.close()


def read_snapshot_and_entries(data_dir: Path) -> tuple[Snapshot | None, list[Entry]]:
    """Return the snapshot and the entries after it. Raises the same errors as `inspect`."""
    with open_stopped_log(data_dir) as stopped:
        return stopped.snapshot, stopped.entries


def create_cluster_from_snapshot(
    data_dir: Path, node_id: str, state: Iterable[bytes], *, index: int, term: int
) -> None:
    """Initialise a new single-voter cluster from `state`, an encoded snapshot taken at `index`.

    Raises:
        StorageMisused: the directory already has a node's files.
        OSError: the disk fails.
    """
    create_storage(data_dir, node_id, [node_id])
    create_vote_file(data_dir / "votes", TermAndVote(term))
    write_snapshot(data_dir / "snapshot", SnapshotHeader(index, term, (node_id,)), state)
    _open_node_storage(data_dir).close()


def make_sole_voter(data_dir: Path, commands: Sequence[bytes] = ()) -> DataDirSummary:
    """Force this node to be the only voter, by durably appending a membership entry.

    Use this only if the quorum is lost permanently. The cluster keeps all entries in this node's log, even uncommitted
    ones, and loses those that only other nodes had. No other node may ever run again with its old files, because the
    old voters could elect that node as a second leader. Raises the same errors as `inspect`.

    The `commands` for the state machine are appended too, unless the node is the only voter already.
    """
    storage = _open_node_storage(data_dir)
    try:
        identity = load_identity(data_dir / "identity")
        journal = storage.journal
        has_caught_up = identity.admission.is_reached_by(journal.last.term, journal.last.index)
        if storage.voters.latest != (identity.node_id,) or not has_caught_up:
            term = max(journal.last.term, load_vote_file(data_dir / "votes").votes.term, identity.admission.term)
            change = VoterChange("add", identity.node_id, (identity.node_id,))
            journal.setCurrentTerm(term + _RECOVERY_TERM_JUMP, None)
            for command in commands:
                journal.add(REGULAR + command, journal.last.index + 1, term + _RECOVERY_TERM_JUMP)
            journal.add(encode_voter_change(change), journal.last.index + 1, term + _RECOVERY_TERM_JUMP)
            flush = journal.begin_flush()
            flush.run()
            journal.mark_flushed(flush)
            storage.save_voters(journal.last.index, change.voters)
    finally:
        storage.close()
    return inspect(data_dir)


class StoppedNodeLog:
    """A stopped node's locked Raft files, opened for repair. Close them after making one modification.

    Attributes:
        snapshot: the snapshot, or None if there is none.
        entries: the log entries after the snapshot.
        first_index, last_index: the bounds of the log, which may begin before the snapshot.
        committed_index: the newest entry that is known to be committed.
    """

    def __init__(self, data_dir: Path, storage: Storage) -> None:
        self._data_dir = data_dir
        self._storage = storage
        self.snapshot = storage.snapshot
        self.entries = [entry for entry in storage.journal[:] if entry.index > storage.snapshots.index]
        self.first_index, self.last_index = storage.journal.first.index, storage.journal.last.index
        self.committed_index = storage.read_commit_index()

    def find_term(self, index: int) -> int | None:
        """Return the term of the entry `index`; None if the log does not have it."""
        journal = self._storage.journal
        return journal.entry_at(index).term if journal.has_index(index) else None

    def copy_to(self, folder: Path) -> None:
        """Durably copy all files to `folder`, which must not exist. On `OSError`, the partial copy is removed."""
        folder.mkdir(mode=0o700)
        try:
            for path in sorted(self._data_dir.rglob("*")):
                target = folder / path.relative_to(self._data_dir)
                if path.is_dir():
                    target.mkdir(mode=0o700)
                else:
                    replace_durably(target, [path.read_bytes()])
            sync_directory(folder.parent)
        except OSError:
            shutil.rmtree(folder, ignore_errors=True)
            raise

    def replace_with_no_ops(self, indexes: Collection[int]) -> None:
        """Atomically replace the entries at `indexes` with no-ops of the same terms, keeping all other entries."""
        journal = self._storage.journal
        journal.rewrite([Entry(NO_OP, e.index, e.term) if e.index in indexes else e for e in journal[:]])

    def replace_state(self, index: int, state: Iterable[bytes]) -> None:
        """Make `state` the snapshot at the committed entry `index`. Later entries stay.

        Earlier entries are dropped, so that a node that lacks them gets this snapshot instead.
        """
        journal = self._storage.journal
        header = SnapshotHeader(index, journal.entry_at(index).term, self._storage.voters.at(index))
        write_snapshot(self._data_dir / "snapshot", header, state)
        journal.rewrite([make_snapshot_base_entry(header), *(entry for entry in journal[:] if entry.index > index)])


@contextmanager
def open_stopped_log(data_dir: Path) -> Iterator[StoppedNodeLog]:
    """Open and lock a stopped node's files. Raises the same errors as `inspect`."""
    storage = _open_node_storage(data_dir)
    try:
        yield StoppedNodeLog(data_dir, storage)
    finally:
        storage.close()


def _open_node_storage(data_dir: Path) -> Storage:
    return open_storage(data_dir, _read_node_id(data_dir))


def _read_node_id(data_dir: Path) -> str:
    try:
        identity: Identity = load_identity(data_dir / "identity")
    except FileNotFoundError:
        return ""
    return identity.node_id
