# Made from _async by scripts/sync_client.py; change it there.
"""The operations of network policies."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar
from hivemind.client.specs import Spec


class SyncNetworkPolicyMethods(SyncOperations):
    """The operations of network policies."""

    def network_policies(self, **query: Scalar) -> Page[models.NetworkPolicy]:
        """List the network policies."""
        return self.list_of("/security/network-policies", "policies", models.NetworkPolicy, query)

    def create_network_policy(self, policy: Spec) -> models.Done:
        """Create a network policy."""
        return typed(self.post("/security/network-policies", policy), models.Done)

    def network_policy(self, name: str) -> models.NetworkPolicy:
        """Get a network policy."""
        return typed(self.get(f"/security/network-policies/{path_part(name)}"), models.NetworkPolicy)

    def update_network_policy(self, name: str, policy: Spec) -> models.Done:
        """Replace a network policy."""
        return typed(self.put(f"/security/network-policies/{path_part(name)}", policy), models.Done)

    def delete_network_policy(self, name: str) -> models.Done:
        """Delete a network policy."""
        return typed(self.delete(f"/security/network-policies/{path_part(name)}"), models.Done)
