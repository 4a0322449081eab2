# Made from _async by scripts/sync_client.py; change it there.
"""The operations of app requests."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncAppRequestMethods(SyncOperations):
    """The operations of app requests."""

    def app_requests(
        self,
        name: str,
        *,
        limit: int | None = None,
        since: str | None = None,
        status: str | None = None,
        node: str | None = None,
    ) -> models.AppRequests:
        """Get the latest HTTP requests to the domains of an app."""
        return typed(
            self.get(f"/apps/{path_part(name)}/requests", limit=limit, since=since, status=status, node=node),
            models.AppRequests,
        )
