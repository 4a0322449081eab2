"""The backup policy, and the backups of stacks."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.backup_policy import CheckReport, PointReport, PolicySettings, StackBackupSettings
from consensus.model.ownership import Person
from consensus.model.recovery_point import RepositoryAccess


class SetBackupPolicy(Command, frozen=True):
    """Creates or replaces the policy. With another repository, no stack has a backup yet."""

    access: RepositoryAccess
    repository_id: str
    settings: PolicySettings = PolicySettings()


class UpdateBackupPolicy(Command, frozen=True):
    settings: PolicySettings


class DeleteBackupPolicy(Command, frozen=True):
    """Stops all backups. The repository stays as it is."""


class MarkRepositoryExposed(Command, frozen=True):
    """A node that knows the repository's key is being locked out."""

    node_id: str


class SetStackBackupSettings(Command, frozen=True):
    """`included_by` approves the host paths. Without one, the earlier approval stays."""

    stack: str
    settings: StackBackupSettings
    included_by: Person | None = None


class RequestStackBackups(Command, frozen=True):
    """Has the leader back up stacks as soon as possible, and `with_state` the cluster state, too."""

    stacks: tuple[str, ...]
    with_state: bool = False


class BeginStackBackup(Command, frozen=True):
    stack: str
    number: int


class EndStackBackup(Command, frozen=True):
    """Records the result of a backup. `check` is what it has found in the repository, if it has looked."""

    stack: str
    point: str
    report: PointReport
    check: CheckReport | None = None


class ForgetRecoveryPoint(Command, frozen=True):
    """A user deletes a recovery point, so it no longer counts as the stack's last good backup."""

    stack: str
    point: str


class RecordPointPresence(Command, frozen=True):
    """The leader has looked for a stack's last good backup. `problem`: why the repository lacks it; "" if it has it."""

    stack: str
    point: str
    problem: str = ""


class RecordBackupCheck(Command, frozen=True):
    """Records a check of a stack's recovery points, or without a `report` the `error` that prevented it.

    It is refused if backup `next_number` has begun meanwhile.
    """

    stack: str
    next_number: int
    report: CheckReport | None = None
    error: str = ""


class ForgetStackBackup(Command, frozen=True):
    """Deletes the row of a stack that is no longer covered. Its recovery points stay."""

    stack: str


class RecordStateUpload(Command, frozen=True):
    """An upload of the cluster state has ended. `handled` is `StateUploads.requested` of the uploaded state."""

    handled: int
    error: str = ""
