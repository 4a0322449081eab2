# Made from _async by scripts/sync_client.py; change it there.
"""The operations of clones."""

from collections.abc import Sequence

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncCloneMethods(SyncOperations):
    """The operations of clones."""

    def roll_back_stack_data(
        self,
        name: str,
        *,
        to: int | None = None,
        point: str | None = None,
        partial: bool | None = None,
        dry_run: bool | None = None,
    ) -> models.RestoreStarted:
        """Roll back a deploy together with its data migration.

        Later writes are removed, but retained so that the rollback can be undone.
        """
        body = given({"to": to, "point": point, "partial": partial, "dry_run": dry_run})
        return typed(self.post(f"/stacks/{path_part(name)}/rollback-data", body), models.RestoreStarted)

    def clone_stack(
        self,
        name: str,
        target: str,
        *,
        point: str | None = None,
        allow_outbound: bool | None = None,
        dry_run: bool | None = None,
    ) -> models.RestoreStarted:
        """Clone a stack, with its secrets and data, into an isolated namespace.

        The response describes the restore that creates the new stack.
        """
        body = given({"target": target, "point": point, "allow_outbound": allow_outbound, "dry_run": dry_run})
        return typed(self.post(f"/stacks/{path_part(name)}/clone", body), models.RestoreStarted)

    def verify_backups(
        self, *, stacks: Sequence[str] | None = None, point: str | None = None
    ) -> models.RequestedRestoreTests:
        """Test backups now.

        Each stack is restored as an isolated clone, started, checked and deleted.
        """
        return typed(
            self.post("/backups/verify", given({"stacks": stacks, "point": point})), models.RequestedRestoreTests
        )
