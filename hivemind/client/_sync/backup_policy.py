# Made from _async by scripts/sync_client.py; change it there.
"""The operations of backup policy."""

from collections.abc import Mapping
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.answers import typed


class SyncBackupPolicyMethods(SyncOperations):
    """The operations of backup policy."""

    def backup_policy(self) -> models.BackupPolicyDetail:
        """Get the backup policy."""
        return typed(self.get("/backups/policy"), models.BackupPolicyDetail)

    def init_backups(
        self,
        target: Mapping[str, Any],
        passphrase: str,
        *,
        schedule: str | None = None,
        time_zone: str | None = None,
        keep: Mapping[str, Any] | None = None,
        verify_schedule: str | None = None,
        keep_hours: int | None = None,
        verify_budget_bytes: int | None = None,
    ) -> models.BackupPolicyDetail:
        """Set up the backup repository.

        This creates or opens the repository, tests it from all nodes, and sends all future backups to it.
        """
        body = given(
            {
                "target": target,
                "passphrase": passphrase,
                "schedule": schedule,
                "time_zone": time_zone,
                "keep": keep,
                "verify_schedule": verify_schedule,
                "keep_hours": keep_hours,
                "verify_budget_bytes": verify_budget_bytes,
            }
        )
        return typed(self.put("/backups/policy", body), models.BackupPolicyDetail)

    def update_backup_policy(
        self,
        *,
        schedule: str | None = None,
        time_zone: str | None = None,
        keep: Mapping[str, Any] | None = None,
        verify_schedule: str | None = None,
        keep_hours: int | None = None,
        verify_budget_bytes: int | None = None,
    ) -> models.BackupPolicyDetail:
        """Change the schedule or the retention of all backups."""
        body = given(
            {
                "schedule": schedule,
                "time_zone": time_zone,
                "keep": keep,
                "verify_schedule": verify_schedule,
                "keep_hours": keep_hours,
                "verify_budget_bytes": verify_budget_bytes,
            }
        )
        return typed(self.patch("/backups/policy", body), models.BackupPolicyDetail)

    def delete_backup_policy(self) -> models.Done:
        """Stop all backups and disconnect the repository. Its contents are kept."""
        return typed(self.delete("/backups/policy"), models.Done)

    def change_backup_passphrase(self, passphrase: str) -> models.Done:
        """Change the backup repository's passphrase. This applies to all its recovery points."""
        return typed(self.post("/backups/passphrase", {"passphrase": passphrase}), models.Done)
