"""Repair a stopped node by removing an entry from its Raft log, or a row from its state.

The operator runs the repair on each node. It has the same effect on all nodes, whatever the length of their logs, and
keeps all other entries. A node whose log ends before the repaired position needs no repair, because it catches up from
the repaired nodes. All functions block.
"""

import itertools
import shlex
from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct

from consensus.raft.log_record import REGULAR
from consensus.raft.offline_tools import StoppedNodeLog, open_stopped_log
from consensus.replica import snapshot
from consensus.replica.failed_entry import FailedEntry
from consensus.replica.row_repair import DROPPABLE_TABLES, find_row_key, remove_row
from hivemind.recovery.offline import find_raft_dir, replay_entries_skipping_failures

_CATCH_UP_NOTE = "the node gets the rest from the others"


class RaftLogPosition(Struct, frozen=True):
    """The position of a Raft log entry. Two logs with the same index and term are identical up to that entry."""

    index: int
    term: int

    def __str__(self) -> str:
        return f"{self.index}:{self.term}"


class RepairResult(Struct, frozen=True, kw_only=True):
    """The result of a repair on one node.

    Attributes:
        message: what was changed, or why no change was needed.
        copy: the folder with a backup of the original files, or None if nothing was changed.
        failed: the entries that still cannot be applied.
        position: the log position at which a row was dropped.
    """

    message: str
    copy: Path | None = None
    failed: Sequence[FailedEntry] = ()
    position: RaftLogPosition | None = None


def explain_failed_entry(entry: FailedEntry, data_dir: Path) -> str:
    """Explain why the daemon cannot continue past a failed log entry, and what the operator can do about it."""
    if entry.is_newer:
        return str(entry)
    command = f"hivemind admin skip-entry {entry.index} --from {shlex.quote(str(data_dir))}"
    return (
        f"{entry}. To continue without this entry, stop all daemons and run `{command}` on each node;"
        " see `hivemind help recovery`"
    )


def skip_failing_log_entries(data_dir: Path, indexes: Sequence[int]) -> RepairResult:
    """Replace log entries that cannot be applied, and any retries of their commands, with empty entries.

    Raises:
        ValueError: one of the entries can be applied, so other nodes may have applied it. Nothing was changed.
        StorageError, OSError
    """
    raft_dir = find_raft_dir(data_dir)
    with open_stopped_log(raft_dir) as log:
        failed = replay_entries_skipping_failures(log.snapshot, log.entries).failed
        chosen = [entry for entry in failed if entry.index in indexes]
        commands = {entry.index for entry in log.entries if entry.command[:1] == REGULAR}
        notes = []
        for index in sorted(set(indexes) - {entry.index for entry in chosen}):
            if index in commands:
                others = ", ".join(str(entry.index) for entry in failed) or "none"
                raise ValueError(f"entry {index} can be applied, so it stays; the entries that fail here: {others}")
            notes.append(_explain_nothing_to_skip(log, index))
        ids = {entry.command_id for entry in chosen} - {None}
        skipped = [entry for entry in failed if entry in chosen or entry.command_id in ids]
        left = [entry for entry in failed if entry not in skipped]
        if not skipped:
            return RepairResult(message="\n".join(notes), failed=left)
        copy = _back_up_raft_dir(log, raft_dir, f"skip-{skipped[0].index}")
        log.replace_with_no_ops({entry.index for entry in skipped})
    lines = [f"Skipped entry {entry.index} ({entry.command})." for entry in skipped]
    return RepairResult(message="\n".join((*lines, *notes)), copy=copy, failed=left)


def _explain_nothing_to_skip(log: StoppedNodeLog, index: int) -> str:
    if index > log.last_index:
        return f"Nothing to do for entry {index}: the log ends at {log.last_index}, and {_CATCH_UP_NOTE}."
    if log.snapshot is not None and index <= log.snapshot.header.index:
        return f"Nothing to do for entry {index}: the snapshot of this node is newer."
    return f"Nothing to do for entry {index}: it has no command, or was skipped before."


def drop_state_row(data_dir: Path, table: str, key: str, at: RaftLogPosition | None) -> RepairResult:
    """Remove a row from the state as of the committed entry `at`, by default this node's latest one.

    Raises:
        ValueError: the row cannot be dropped at that position. Nothing was changed.
        StorageError, OSError
    """
    raft_dir = find_raft_dir(data_dir)
    with open_stopped_log(raft_dir) as log:
        index = log.committed_index if at is None else at.index
        snapshot_index = 0 if log.snapshot is None else log.snapshot.header.index
        if index < snapshot_index:
            raise ValueError(
                f"the snapshot of this node is of entry {snapshot_index}, which is after {index}: put the copies back"
                " on the other nodes, and begin here"
            )
        term = log.find_term(index)
        if term is None or (at is not None and at.term != term):
            if index <= log.committed_index:
                raise ValueError(
                    f"--at: entry {index} is of term {term} here: expected the value that the first node printed"
                )
            return RepairResult(message=f"Nothing to do: the log does not have entry {at}, and {_CATCH_UP_NOTE}.")
        replayed = replay_entries_skipping_failures(
            log.snapshot, (entry for entry in log.entries if entry.index <= index)
        )
        if replayed.failed:
            raise ValueError(explain_failed_entry(replayed.failed[0], data_dir))
        image = snapshot.decode(replayed.fsm.freeze()())
        position = RaftLogPosition(index, term)
        is_repeated = index == snapshot_index and (at is not None or log.first_index < index)
        if is_repeated and table in DROPPABLE_TABLES and find_row_key(image, table, key) is None:
            # An earlier run may have been interrupted after writing the snapshot but before updating the log.
            log.replace_state(index, snapshot.encode(image))
            return RepairResult(message=f"Nothing to do: {table} has no row {key!r} any more.", position=position)
        changed = remove_row(image, table, key)
        copy = _back_up_raft_dir(log, raft_dir, f"drop-{index}")
        log.replace_state(index, snapshot.encode(changed))
    return RepairResult(message=f"Dropped {key!r} from {table}.", copy=copy, position=position)


def _back_up_raft_dir(log: StoppedNodeLog, raft_dir: Path, repair: str) -> Path:
    """Back up the Raft directory to a new sibling folder, such as ``raft.before-skip-19``."""
    raft_dir = raft_dir.resolve()
    names = (f"{raft_dir.name}.before-{repair}{f'.{number}' if number else ''}" for number in itertools.count())
    folder = next(path for path in map(raft_dir.with_name, names) if not path.exists())
    log.copy_to(folder)
    return folder
