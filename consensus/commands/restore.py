"""Raft commands for restoring a stack from a backup (`consensus.model.restore`).

A restore first fetches the data, and then swaps it in with one batch. A command with a `version` is rejected if the
restore's row has a different version.
"""

from consensus.commands.base import Command
from consensus.model.migration_record import MigrationRecords
from consensus.model.restore import Restore, RestoreStatus, VolumeRestore
from consensus.model.stack_backup_contents import SealedContents
from consensus.model.stack_deploy import DeployFailure


class BeginRestore(Command, frozen=True):
    """Record a new restore. Rejected if `row.number` is neither 0 nor the stack's next number."""

    row: Restore


class PlaceRestore(Command, frozen=True):
    """Assign the volumes of a restore to nodes."""

    id: str
    version: int
    volumes: tuple[VolumeRestore, ...]


class AdvanceRestore(Command, frozen=True):
    """Move a restore to another stage, or end it.

    If the restore is already in the stage `fetching`, the command records `message` as the reason why it waits. If it
    is already in `starting`, the stack's domains start serving early.
    """

    id: str
    version: int
    status: RestoreStatus
    message: str = ""
    failures: tuple[DeployFailure, ...] = ()


class BeginSwap(Command, frozen=True):
    """Begin the batch that swaps in the restored data. Until `FinishSwap`, apps change without a rollout."""

    id: str
    version: int


class FinishSwap(Command, frozen=True):
    """End the swap batch, and give all volumes their restored data. `previous` is kept for undo."""

    id: str
    previous: SealedContents | None = None
    warnings: tuple[str, ...] = ()


class ReleaseRestore(Command, frozen=True):
    """Discard the data that a finished restore keeps for undo.

    With `starts`, the stack may run again even if some of its data was not restored.
    """

    id: str
    starts: bool = False


class BeginFetch(Command, frozen=True):
    """Record that a node is about to download restored data into the volume copy `engine_name`.

    This replaces an earlier attempt's unfinished copy.
    """

    id: str
    volume: str
    attempt: int
    engine_name: str


class ReportFetch(Command, frozen=True):
    """Record the progress or result of a node's work on the copy `engine_name`. A `problem` fails the restore.

    `migrations` are the records that came with the data, if it is not from a recovery point.
    """

    id: str
    volume: str
    engine_name: str
    fetched_bytes: int = 0
    is_fetched: bool = False
    is_loaded: bool = False
    has_kept: bool = False
    until_s: float = 0.0
    warnings: tuple[str, ...] = ()
    problem: str = ""
    migrations: MigrationRecords = ()
    wal_gap: str = ""


class ReportHostPath(Command, frozen=True):
    """Record that a node has fetched or applied a host path's restored contents. A `problem` fails the restore."""

    id: str
    token: str
    is_applied: bool = False
    warnings: tuple[str, ...] = ()
    problem: str = ""
