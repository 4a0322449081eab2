"""The errors of the replicated log.

::

    RaftError
    ├── ProposalError
    │   ├── ProposalRefused          the entry was not applied and never will be
    │   │   ├── NotLeader            propose at `leader_id` instead
    │   │   ├── QueueFull            too many outstanding proposals
    │   │   ├── EntryTooLarge        split the entry, or send its content outside the log
    │   │   ├── StorageFull          no room on disk; the node recovers by itself
    │   │   └── ChangeRefused        the voters cannot be changed like this now
    │   ├── OutcomeUnknown           the entry may have been applied, or may be later
    │   │   └── ProposalTimeout
    │   └── ApplyFailed              the entry was applied, and the state machine raised
    ├── BarrierFailed                no quorum confirmed the leadership in time
    ├── TransferFailed               no other voter took over in time
    ├── NotRunning                   this node is starting, or has stopped
    └── StorageError
        ├── StorageDamaged           names the file and the way out
        ├── LogDiverged              the leader's history is not this node's; names the way out
        └── StorageMisused           wrong or used data directory, or one in use
"""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path


class RaftError(Exception):
    """Base of all errors of the replicated log. `temporary`: a later retry can succeed."""

    temporary: bool = False


class ProposalError(RaftError):
    """A proposal ended without a result."""


class ProposalRefused(ProposalError):
    """The entry was not applied and never will be, so it is safe to propose it again."""

    temporary = True


class NotLeader(ProposalRefused):
    """This node does not lead. `leader_id` is the leader as far as this node knows, or None."""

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
    """There is no room for the log on disk."""


class ChangeRefused(ProposalRefused):
    """Another change of the voters is under way, or this one changes nothing."""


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
    """This node's part of the log is not running."""

    temporary = True


class StorageError(RaftError):
    """The node's own files cannot be used."""


def describe_rejoin(folder: Path) -> str:
    """Return how a node goes on without its log in `folder`. Its name, volumes and images stay."""
    move = f"run `mv {shlex.quote(str(folder))} {shlex.quote(f'{folder}.old')}`, and " if folder.exists() else ""
    return (
        f"To recover: if other nodes run, {move}start this daemon once with `--join MEMBER --token TOKEN`; it keeps"
        " its name and its volumes. If none does, see `hivemind help recovery`."
    )


class StorageDamaged(StorageError):
    """A file is damaged in a part that was already durable. Starting would silently lose data.

    `data_dir` is the folder of the log, by default the file's own folder.
    """

    def __init__(self, path: Path, what: str, data_dir: Path | None = None) -> None:
        super().__init__(
            f"{path}: {what}. Refusing to start, because acknowledged writes could be lost. "
            f"{describe_rejoin(data_dir or path.parent)}"
        )
        self.path = path
        self.what = what


class LogDiverged(StorageError):
    """A leader wants to replace a committed entry. That takes a recovery or an older disk on one side."""

    def __init__(self, leader_id: str, index: int, folder: Path) -> None:
        super().__init__(
            f"the leader {leader_id} has another history than this node from entry {index} on. That happens if `admin"
            " recover` was run while the nodes were only cut off, or if another node's disk was put back to an earlier"
            " state. To save what was written on this side, run"
            f" `hivemind admin backup --from {shlex.quote(str(folder))} FILE`. {describe_rejoin(folder)}"
        )


class StorageMisused(StorageError):
    """The data directory is empty, belongs to another node, is already used, or is locked by another process."""
