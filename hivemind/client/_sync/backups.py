# Made from _async by scripts/sync_client.py; change it there.
"""The operations of backups."""

from collections.abc import Sequence

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar
from hivemind.client.specs import Spec, name_of


class SyncBackupMethods(SyncOperations):
    """The operations of backups."""

    def backup_schedules(self, **query: Scalar) -> Page[models.BackupSchedule]:
        """List the backup schedules."""
        return self.list_of("/backup-schedules", "backup_schedules", models.BackupSchedule, query)

    def create_backup_schedule(self, schedule: Spec) -> models.Done:
        """Create a backup schedule for a volume."""
        return typed(self.post("/backup-schedules", schedule), models.Done)

    def backup_schedule(self, name: str) -> models.BackupScheduleDetail:
        """Get a backup schedule with its spec and its last backup."""
        return typed(self.get(f"/backup-schedules/{path_part(name)}"), models.BackupScheduleDetail)

    def update_backup_schedule(self, schedule: Spec) -> models.Done:
        """Replace the spec of a backup schedule. Omitted secrets are unchanged."""
        return typed(self.put(f"/backup-schedules/{path_part(name_of(schedule))}", schedule), models.Done)

    def delete_backup_schedule(self, name: str) -> models.Done:
        """Delete a backup schedule. Its stored backups are kept."""
        return typed(self.delete(f"/backup-schedules/{path_part(name)}"), models.Done)

    def run_backup(self, name: str) -> models.BackupStarted:
        """Start a backup now."""
        return typed(self.post(f"/backup-schedules/{path_part(name)}/run"), models.BackupStarted)

    def verify_backup(self, name: str) -> models.BackupStarted:
        """Verify the newest backup by reading all of it on the volume's node. The result is in `last_verification`."""
        return typed(self.post(f"/backup-schedules/{path_part(name)}/verify"), models.BackupStarted)

    def stored_backups(self, name: str, **query: Scalar) -> Page[models.StoredBackup]:
        """List the stored backups of a schedule, newest first."""
        return self.list_of(f"/backup-schedules/{path_part(name)}/backups", "backups", models.StoredBackup, query)

    def stack_backups(self, **query: Scalar) -> Page[models.StackBackup]:
        """List each stack's last successful backup, and any data that is not backed up."""
        return self.list_of("/backups/stacks", "stacks", models.StackBackup, query)

    def backup_status(self, name: str) -> models.StackBackup:
        """Get the backup status and settings of a stack."""
        return typed(self.get(f"/backups/stacks/{path_part(name)}"), models.StackBackup)

    def set_backup_settings(
        self,
        name: str,
        *,
        schedule: str | None = None,
        exclude: Sequence[str] | None = None,
        max_freeze: str | int | float | None = None,
        from_file: bool | None = None,
        include: Sequence[str] | None = None,
        images: bool | None = None,
    ) -> models.Done:
        """Replace the backup settings of a stack."""
        body = given(
            {
                "schedule": schedule,
                "exclude": exclude,
                "max_freeze": max_freeze,
                "from_file": from_file,
                "include": include,
                "images": images,
            }
        )
        return typed(self.put(f"/backups/stacks/{path_part(name)}", body), models.Done)

    def run_backups(self, *, stacks: Sequence[str] | None = None) -> models.RequestedBackups:
        """Back up stacks now."""
        return typed(self.post("/backups/run", given({"stacks": stacks})), models.RequestedBackups)

    def recovery_points(self, **query: Scalar) -> Page[models.RecoveryPoint]:
        """List the recovery points in the backup repository, newest first.

        The list includes those of deleted stacks and of other clusters.
        """
        return self.list_of("/backups/points", "points", models.RecoveryPoint, query)

    def delete_recovery_point(self, name: str, point_id: str) -> models.Done:
        """Permanently delete a recovery point."""
        return typed(self.delete(f"/backups/stacks/{path_part(name)}/points/{path_part(point_id)}"), models.Done)

    def pin_recovery_point(self, name: str, point_id: str) -> models.Done:
        """Pin a recovery point, so that it is kept regardless of the retention policy."""
        return typed(self.post(f"/backups/stacks/{path_part(name)}/points/{path_part(point_id)}/pin"), models.Done)

    def unpin_recovery_point(self, name: str, point_id: str) -> models.Done:
        """Unpin a recovery point, so that the retention policy applies to it again."""
        return typed(self.post(f"/backups/stacks/{path_part(name)}/points/{path_part(point_id)}/unpin"), models.Done)
