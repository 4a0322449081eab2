# Made from _async by scripts/sync_client.py; change it there.
"""The operations of stack recovery."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncStackRecoveryMethods(SyncOperations):
    """The operations of stack recovery."""

    def recover_stack(
        self, name: str, *, dry_run: bool | None = None, confirm: bool | None = None, plan: str | None = None
    ) -> models.StackRecovery:
        """Give each lost volume and host path of a stack or namespace its newest source.

        The sources are replicas, kept copies, WAL archives, recovery points and volume backups. Intact volumes, code
        and settings do not change. The recovery is recorded as a restore, and can be undone like one.
        """
        body = given({"dry_run": dry_run, "confirm": confirm, "plan": plan})
        return typed(self.post(f"/stacks/{path_part(name)}/recover", body), models.StackRecovery)
