# Made from _async by scripts/sync_client.py; change it there.
"""The operations of namespaces."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.models import Page, Scalar


class SyncNamespaceMethods(SyncOperations):
    """The operations of namespaces."""

    def namespaces(self, **query: Scalar) -> Page[models.Namespace]:
        """List the namespaces that you may see, with the numbers of their objects."""
        return self.list_of("/namespaces", "namespaces", models.Namespace, query)
