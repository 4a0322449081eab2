# Made from _async by scripts/sync_client.py; change it there.
"""The operations of stack history."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncStackHistoryMethods(SyncOperations):
    """The operations of stack history."""

    def stack_history(self, name: str, **query: Scalar) -> Page[models.StackHistoryEntry]:
        """List the retained deploys, failed builds, rollbacks and restores of a stack, newest first."""
        return self.list_of(f"/stacks/{path_part(name)}/history", "entries", models.StackHistoryEntry, query)

    def stack_history_entry(self, name: str, entry: str) -> models.StackHistoryEntry:
        """Get an entry of a stack's history."""
        return typed(self.get(f"/stacks/{path_part(name)}/history/{path_part(entry)}"), models.StackHistoryEntry)

    def stack_history_log(self, name: str, entry: str, *, offset: int | None = None) -> models.StackHistoryLog:
        """Get a chunk of a history entry's log, which covers the git clone, the build and the result."""
        return typed(
            self.get(f"/stacks/{path_part(name)}/history/{path_part(entry)}/log", offset=offset),
            models.StackHistoryLog,
        )
