"""Exception hierarchy of the Raft package.

::

    RaftError
    ├── ProposalError
    │   ├── ProposalRefused          the entry was not applied and never will be
    │   │   ├── NotLeader            propose at `leader_id` instead
    │   │   ├── QueueFull            too many outstanding proposals
    │   │   ├── EntryTooLarge        split the entry, or send its content outside the log
    │   │   ├── StorageFull          the disk is full; the node recovers automatically
    │   │   └── ChangeRefused        this membership change is not possible now
    │   ├── OutcomeUnknown           the entry may have been applied, or may be later
    │   │   └── ProposalTimeout
    │   └── ApplyFailed              the entry was applied, and the state machine raised
    ├── BarrierFailed                no quorum confirmed the leadership in time
    ├── TransferFailed               no other voter took over in time
    ├── NotRunning                   this node is starting, or has stopped
    └── StorageError
        ├── StorageDamaged           a file is corrupt; the message says how to recover
        ├── LogDiverged              the leader's committed history differs from this node's
        └── StorageMisused           wrong or used data directory, or one in use
"""

import shlex
lazy from pathlib import Path


class RaftError(Exception):
    """Base class of all Raft errors. `temporary` is true if a later retry can succeed."""

    temporary: bool = False


class ProposalError(RaftError):
    """A proposal ended without a result."""


class ProposalRefused(ProposalError):
    """The entry was not applied and never will be, so it is safe to propose it again."""

    temporary = True


class NotLeader(ProposalRefused):
    """This node is not the leader. `leader_id` is the last known leader, or None."""

    def __init__(self, leader_id: str | None) -> None:
        super().__init__(f"not the leader; the leader is {leader_id or 'unknown'}")
        self.leader_id = leader_id


class QueueFull(ProposalRefused):
    """Too many proposals are outstanding at this leader."""


class EntryTooLarge(ProposalRefused):
    """The entry is longer than `RaftConfig.entry_bytes_max`."""

    temporary = False

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(f"an entry of {size_bytes} bytes is over the limit of {limit_bytes}")
        self.size_bytes = size_bytes
        self.limit_bytes = limit_bytes


class StorageFull(ProposalRefused):
    """The disk that holds the log is full."""


class ChangeRefused(ProposalRefused):
    """A membership change was rejected: another is in progress, or this one would change nothing."""


class OutcomeUnknown(ProposalError):
    """The entry may have been applied, or may be later. Retry only with the same command id."""

    temporary = True


class ProposalTimeout(OutcomeUnknown):
    """No result came within the caller's timeout."""


class ApplyFailed(ProposalError):
    """The entry is committed, but the state machine raised an error, which is a bug in it."""

    def __init__(self, index: int, reason: str) -> None:
        super().__init__(f"entry {index} could not be applied: {reason}")
        self.index = index


class BarrierFailed(RaftError):
    """Leadership could not be confirmed by a quorum in time."""

    temporary = True


class TransferFailed(RaftError):
    """No other voter took over the leadership in time."""

    temporary = True


class NotRunning(RaftError):
    """The local Raft node is not running."""

    temporary = True


class StorageError(RaftError):
    """The node's own files cannot be used."""


def format_rejoin_instructions(folder: Path) -> str:
    """Return instructions for rejoining the cluster without the log in `folder`.

    The node keeps its name, volumes and images.
    """
    move = f"run `mv {shlex.quote(str(folder))} {shlex.quote(f'{folder}.old')}`, and " if folder.exists() else ""
    return (
        f"To recover: if other nodes run, {move}start this daemon once with `--join MEMBER --token TOKEN`; it keeps"
        " its name and its volumes. If none does, see `hivemind help recovery`."
    )


class StorageDamaged(StorageError):
    """Data that was already durable is corrupt, so starting would silently lose writes.

    `data_dir` is the log's directory, and defaults to the directory of the file.
    """

    def __init__(self, path: Path, what: str, data_dir: Path | None = None) -> None:
        super().__init__(
            f"{path}: {what}. Refusing to start, because acknowledged writes could be lost. "
            f"{format_rejoin_instructions(data_dir or path.parent)}"
        )
        self.path = path
        self.what = what


class LogDiverged(StorageError):
    """The leader's log conflicts with an entry that is committed on this node.

    This happens only after a forced recovery, or after a disk was restored to an earlier state on one side.
    """

    def __init__(self, leader_id: str, index: int, folder: Path) -> None:
        super().__init__(
            f"the leader {leader_id} has another history than this node from entry {index} on. That happens if `admin"
            " recover` was run while the nodes were only cut off, or if another node's disk was put back to an earlier"
            " state. To save what was written on this side, run"
            f" `hivemind admin backup --from {shlex.quote(str(folder))} FILE`. {format_rejoin_instructions(folder)}"
        )


class StorageMisused(StorageError):
    """The data directory is unexpectedly empty or initialised, belongs to another node, or is locked."""
