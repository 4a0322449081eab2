"""Scheduled backups: requests by users, decisions by the leader and reports by nodes."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.backup import BackupSpec


class CreateBackupSchedule(Command, frozen=True):
    spec: BackupSpec
    run_now: bool = False


class UpdateBackupSchedule(Command, frozen=True):
    """Replaces the whole spec. A running backup is not affected."""

    spec: BackupSpec


class DeleteBackupSchedule(Command, frozen=True):
    """Deletes the schedule. The stored backups remain."""

    name: str


class TriggerBackup(Command, frozen=True):
    """Begins a backup now, at a user's request."""

    name: str


class BeginBackup(Command, frozen=True):
    """The leader's decision to begin backup `number`. A second command with the same number has no effect.

    Attributes:
        scheduled_at_s: the due time, in Unix seconds; None for a retry after a failure.
        skip: if not empty, the reason why no backup is made at this due time.
    """

    name: str
    number: int
    scheduled_at_s: float | None = None
    skip: str = ""


class EndBackup(Command, frozen=True):
    """Backup `number` has ended, as its node reports, or the leader if that node is lost.

    `stored_number` is the number in the backup's name, if the target had higher ones than the cluster knows of. The
    other fields are those of `BackupResult`.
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
    """Has the volume's node read the newest backup back whole. `scheduled_at_s` is None at a user's request."""

    name: str
    scheduled_at_s: float | None = None


class EndVerification(Command, frozen=True):
    """Verification `number` has ended. The other fields are those of `BackupResult`."""

    name: str
    number: int
    error: str = ""
    stored: str = ""
    size_bytes: int = 0
