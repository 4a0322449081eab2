"""Raft commands for scheduled volume backups: user requests, leader decisions and node reports."""

from consensus.commands.base import Command
from consensus.model.backup import BackupSpec


class CreateBackupSchedule(Command, frozen=True):
    spec: BackupSpec
    run_now: bool = False


class UpdateBackupSchedule(Command, frozen=True):
    """Replace a backup schedule's whole spec. A running backup is not affected."""

    spec: BackupSpec


class DeleteBackupSchedule(Command, frozen=True):
    """Delete a backup schedule. The stored backups remain."""

    name: str


class TriggerBackup(Command, frozen=True):
    """Start a backup now, at a user's request."""

    name: str


class BeginBackup(Command, frozen=True):
    """Start backup `number`. Proposed by the leader; a second command with the same number has no effect.

    Attributes:
        scheduled_at_s: the scheduled time in Unix seconds, or None for a retry after a failure.
        skip: if not empty, the reason why this scheduled backup is skipped.
    """

    name: str
    number: int
    scheduled_at_s: float | None = None
    skip: str = ""


class EndBackup(Command, frozen=True):
    """Record the result of backup `number`. Proposed by its node, or by the leader if that node is lost.

    `stored_number` is the number in the backup's name, if the target had higher numbers than the cluster knew of. The
    other fields are as in `BackupResult`.
    """

    name: str
    number: int
    error: str = ""
    stored: str = ""
    size_bytes: int = 0
    deleted: int = 0
    warning: str = ""
    stored_number: int = 0


class BeginVerification(Command, frozen=True):
    """Make the volume's node verify the newest backup by reading all of it back.

    `scheduled_at_s` is None if a user requested the verification.
    """

    name: str
    scheduled_at_s: float | None = None


class EndVerification(Command, frozen=True):
    """Record the result of verification `number`. The other fields are as in `BackupResult`."""

    name: str
    number: int
    error: str = ""
    stored: str = ""
    size_bytes: int = 0
