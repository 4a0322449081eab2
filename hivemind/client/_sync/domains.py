# Made from _async by scripts/sync_client.py; change it there.
"""The operations of domains."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncDomainMethods(SyncOperations):
    """The operations of domains."""

    def domains(self, **query: Scalar) -> Page[models.Domain]:
        """List the domains of the apps that you can view.

        With `namespace`, apps in other namespaces that share these domains are omitted.
        """
        return self.list_of("/domains", "domains", models.Domain, query)

    def domain(self, domain: str) -> models.DomainDetail:
        """Get a domain with its routes, its certificate, and the nodes that serve it."""
        return typed(self.get(f"/domains/{path_part(domain)}"), models.DomainDetail)

    def update_domain(
        self, domain: str, *, maintenance: bool | None = None, page: str | None = None
    ) -> models.DomainDetail:
        """Set a domain's maintenance mode or its maintenance page.

        The change applies to all of the domain's apps that you can view.
        """
        body = given({"maintenance": maintenance, "page": page})
        return typed(self.patch(f"/domains/{path_part(domain)}", body), models.DomainDetail)
