# Made from _async by scripts/sync_client.py; change it there.
"""The operations of addresses."""

from collections.abc import Mapping

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncAddressMethods(SyncOperations):
    """The operations of addresses."""

    def addresses(self, **query: Scalar) -> Page[models.FloatingAddress]:
        """List the floating addresses with their holders."""
        return self.list_of("/addresses", "addresses", models.FloatingAddress, query)

    def create_address(
        self,
        address: str,
        *,
        node_selector: Mapping[str, str] | None = None,
        interface: str | None = None,
        provider: str | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> models.AddressCreated:
        """Create a floating IP address. The nodes first check that no machine in their LAN uses it."""
        body = given(
            {
                "address": address,
                "node_selector": node_selector,
                "interface": interface,
                "provider": provider,
                "labels": labels,
            }
        )
        return typed(self.post("/addresses", body), models.AddressCreated)

    def address(self, address: str) -> models.FloatingAddress:
        """Get a floating address, with what each of its nodes says about it now."""
        return typed(self.get(f"/addresses/{path_part(address)}"), models.FloatingAddress)

    def delete_address(self, address: str) -> models.Done:
        """Delete a floating IP address.

        The node that holds it releases it. A cloud provider's address stays in the provider's account.
        """
        return typed(self.delete(f"/addresses/{path_part(address)}"), models.Done)
