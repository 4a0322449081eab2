"""The restores of stacks (`consensus.model.restore`). Commands with a `version` are refused if the row has another."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.restore import Restore, RestoreStatus, VolumeRestore
from consensus.model.stack_contents import SealedContents
from consensus.model.stack_deploy import DeployFailure


class BeginRestore(Command, frozen=True):
    """Records a restore. Refused if `row.number` is neither 0 nor the stack's next number."""

    row: Restore


class PlaceRestore(Command, frozen=True):
    """Gives the volumes of a restore their nodes."""

    id: str
    version: int
    volumes: tuple[VolumeRestore, ...]


class AdvanceRestore(Command, frozen=True):
    """Moves a restore to another stage, or ends it.

    Repeating `fetching` records `message` as its obstacle. Repeating `starting` opens the domains early.
    """

    id: str
    version: int
    status: RestoreStatus
    message: str = ""
    failures: tuple[DeployFailure, ...] = ()


class BeginSwap(Command, frozen=True):
    """The first command of the swap's batch. Until `FinishSwap`, apps change without a rollout."""

    id: str
    version: int


class FinishSwap(Command, frozen=True):
    """The last command of the swap's batch: gives all volumes their new data. `previous` is kept for an undo."""

    id: str
    previous: SealedContents | None = None
    warnings: tuple[str, ...] = ()


class ReleaseRestore(Command, frozen=True):
    """Drops what a restore that has ended keeps for an undo. With `starts`, a stack that lacks data may run again."""

    id: str
    starts: bool = False


class BeginFetch(Command, frozen=True):
    """A node is about to fill the copy `engine_name`. It replaces the unfinished copy of an earlier attempt."""

    id: str
    volume: str
    attempt: int
    engine_name: str


class ReportFetch(Command, frozen=True):
    """The progress or the result of a node's work on the copy `engine_name`. A `problem` fails the restore."""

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


class ReportHostPath(Command, frozen=True):
    """A node has fetched the new contents of a host path, or applied them. A `problem` fails the restore."""

    id: str
    token: str
    is_applied: bool = False
    warnings: tuple[str, ...] = ()
    problem: str = ""
