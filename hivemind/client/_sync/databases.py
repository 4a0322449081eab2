# Made from _async by scripts/sync_client.py; change it there.
"""The operations of databases."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncDatabaseMethods(SyncOperations):
    """The operations of databases."""

    def databases(self, **query: Scalar) -> Page[models.Database]:
        """List the databases."""
        return self.list_of("/databases", "databases", models.Database, query)

    def database(self, name: str) -> models.Database:
        """Get a database with its protection and its archives."""
        return typed(self.get(f"/databases/{path_part(name)}"), models.Database)

    def restore_ranges(self, name: str) -> models.RestoreRanges:
        """List the time ranges available for point-in-time recovery of a database."""
        return typed(self.get(f"/databases/{path_part(name)}/restore-ranges"), models.RestoreRanges)

    def restore_database(
        self,
        name: str,
        to: str,
        *,
        replace: bool | None = None,
        new_name: str | None = None,
        schedule: str | None = None,
        dry_run: bool | None = None,
        history: str | None = None,
        node: str | None = None,
    ) -> models.DatabaseRestore:
        """Restore a database to a point in time, from a base backup and the archived WAL.

        By default the result is a new app without a network, in which `exec` can read the data. With `replace`, the
        live database restarts with the restored data, and its current data is kept for an undo. The request returns
        when the data is ready.
        """
        body = given(
            {
                "to": to,
                "replace": replace,
                "new_name": new_name,
                "schedule": schedule,
                "dry_run": dry_run,
                "history": history,
                "node": node,
            }
        )
        return typed(self.post_and_wait(f"/databases/{path_part(name)}/restore", body), models.DatabaseRestore)

    def upgrade_database(self, name: str, image: str, *, check: bool | None = None) -> models.DatabaseUpgrade:
        """Start a major version upgrade of a database. The request returns immediately.

        After a check, the app is stopped while its data is converted. If the new version does not start, the upgrade
        is rolled back. Otherwise the previous data is kept for an undo.
        """
        body = given({"image": image, "check": check})
        return typed(self.post(f"/databases/{path_part(name)}/upgrade", body), models.DatabaseUpgrade)

    def cancel_database_upgrade(self, name: str) -> models.Done:
        """Cancel a major upgrade in progress. The app restarts with its previous data and image."""
        return typed(self.delete(f"/databases/{path_part(name)}/upgrade"), models.Done)
