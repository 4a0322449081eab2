"""Raft commands for the cluster's backup policy, and for the stack backups (recovery points) made under it."""

from consensus.commands.base import Command
from consensus.model.backup_policy import CheckReport, PointReport, PolicySettings, StackBackupSettings
from consensus.model.ownership import Person
from consensus.model.recovery_point import RepositoryAccess


class SetBackupPolicy(Command, frozen=True):
    """Create or replace the backup policy. If the repository changes, all stacks count as not backed up."""

    access: RepositoryAccess
    repository_id: str
    settings: PolicySettings = PolicySettings()


class UpdateBackupPolicy(Command, frozen=True):
    settings: PolicySettings


class DeleteBackupPolicy(Command, frozen=True):
    """Delete the backup policy, which stops all backups. The repository is left unchanged."""


class MarkRepositoryExposed(Command, frozen=True):
    """Record that a node that knows the backup repository's key is being locked out of the cluster."""

    node_id: str


class SetStackBackupSettings(Command, frozen=True):
    """Set a stack's backup settings.

    `included_by` is the person who approves backing up the host paths. If it is None, the earlier approval stays.
    """

    stack: str
    settings: StackBackupSettings
    included_by: Person | None = None


class RequestStackBackups(Command, frozen=True):
    """Ask the leader to back up the stacks as soon as possible, and also the cluster state if `with_state` is set."""

    stacks: tuple[str, ...]
    with_state: bool = False


class BeginStackBackup(Command, frozen=True):
    stack: str
    number: int


class EndStackBackup(Command, frozen=True):
    """Record the result of a stack backup. `check` is the result of checking the repository, if that was done."""

    stack: str
    point: str
    report: PointReport
    check: CheckReport | None = None


class ForgetRecoveryPoint(Command, frozen=True):
    """Record that a user deleted a recovery point, so that it no longer counts as the stack's last good backup."""

    stack: str
    point: str


class RecordPointPresence(Command, frozen=True):
    """Record whether the leader found a stack's last good backup in the repository.

    `problem` says why the backup is missing, or is "" if it is present.
    """

    stack: str
    point: str
    problem: str = ""


class RecordBackupCheck(Command, frozen=True):
    """Record a check of a stack's recovery points or, if there is no `report`, the `error` that prevented it.

    Rejected if backup `next_number` has started in the meantime.
    """

    stack: str
    next_number: int
    report: CheckReport | None = None
    error: str = ""


class ForgetStackBackup(Command, frozen=True):
    """Delete the backup status of a stack that the policy no longer covers. Its recovery points remain."""

    stack: str


class RecordStateUpload(Command, frozen=True):
    """Record the result of uploading a backup of the cluster state.

    `handled` is the value of `ClusterStateUploadStatus.requested` in the uploaded state.
    """

    handled: int
    error: str = ""
