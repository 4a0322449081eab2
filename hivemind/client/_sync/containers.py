# Made from _async by scripts/sync_client.py; change it there.
"""The operations of containers."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncContainerMethods(SyncOperations):
    """The operations of containers."""

    def containers(self, **query: Scalar) -> Page[models.Container]:
        """List the containers."""
        return self.list_of("/containers", "containers", models.Container, query)

    def container(self, container_id: str) -> models.ContainerDetail:
        """Get a container with its settings."""
        return typed(self.get(f"/containers/{path_part(container_id)}"), models.ContainerDetail)

    def stats(self, container_id: str, *, container: str | None = None) -> models.Stats:
        """Get the resource usage of a container."""
        return typed(self.get(f"/containers/{path_part(container_id)}/stats", container=container), models.Stats)
