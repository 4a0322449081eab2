# Made from _async by scripts/sync_client.py; change it there.
"""The operations of services."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncServiceMethods(SyncOperations):
    """The operations of services."""

    def services(self, **query: Scalar) -> Page[models.Service]:
        """List the services."""
        return self.list_of("/services", "services", models.Service, query)

    def create_service(
        self,
        name: str,
        *,
        ports: Sequence[Mapping[str, Any]] | None = None,
        endpoints: Sequence[Mapping[str, Any]] | None = None,
        **settings: Any,
    ) -> models.Done:
        """Create a service that belongs to no app."""
        body = given({"name": name, "ports": ports, "endpoints": endpoints, **settings})
        return typed(self.post("/services", body), models.Done)

    def service(self, name: str) -> models.Service:
        """Get a service with its endpoints and settings."""
        return typed(self.get(f"/services/{path_part(name)}"), models.Service)

    def update_service(
        self,
        name: str,
        *,
        load_balancing_strategy: str | None = None,
        health_check: Mapping[str, Any] | None = None,
        **settings: Any,
    ) -> models.Done:
        """Update a service. Omitted and null fields are unchanged."""
        body = given({"load_balancing_strategy": load_balancing_strategy, "health_check": health_check, **settings})
        return typed(self.put(f"/services/{path_part(name)}", body), models.Done)

    def delete_service(self, name: str) -> models.Done:
        """Delete a service that no app uses."""
        return typed(self.delete(f"/services/{path_part(name)}"), models.Done)
