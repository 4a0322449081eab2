# Made from _async by scripts/sync_client.py; change it there.
"""The operations of history."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.answers import typed


class SyncHistoryMethods(SyncOperations):
    """The operations of history."""

    def history(
        self,
        *,
        by: str | None = None,
        app: str | None = None,
        stack: str | None = None,
        node: str | None = None,
        since: str | None = None,
        until: str | None = None,
        step: str | None = None,
    ) -> models.History:
        """Get the CPU, memory and network usage of the last hours."""
        return typed(
            self.get("/history", by=by, app=app, stack=stack, node=node, since=since, until=until, step=step),
            models.History,
        )
