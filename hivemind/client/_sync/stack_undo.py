# Made from _async by scripts/sync_client.py; change it there.
"""The operations of stack undo."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncStackUndoMethods(SyncOperations):
    """The operations of stack undo."""

    def undo_stack_change(
        self,
        name: str,
        *,
        deploy: int | None = None,
        dry_run: bool | None = None,
        timeout: float | None = None,
        keep_secrets: bool | None = None,
    ) -> models.StackUndo:
        """Undo the last change of a stack's code or settings, without a build.

        Databases added with `hivemind database add`, their passwords, volumes, domains and the access controls of
        routes are not rolled back.
        """
        body = given({"deploy": deploy, "dry_run": dry_run, "timeout": timeout, "keep_secrets": keep_secrets})
        return typed(self.post(f"/stacks/{path_part(name)}/undo", body), models.StackUndo)
