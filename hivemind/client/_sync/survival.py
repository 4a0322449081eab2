# Made from _async by scripts/sync_client.py; change it there.
"""The operations of survival."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncSurvivalMethods(SyncOperations):
    """The operations of survival."""

    def stack_survival(self, name: str) -> models.Survival:
        """Get how a stack would be affected by the failure of each machine that holds its replicas or data."""
        return typed(self.get(f"/stacks/{path_part(name)}/survival"), models.Survival)

    def node_survival(self, node_id: str) -> models.Survival:
        """Get the impact of this node's failure on the apps and volumes that you can view."""
        return typed(self.get(f"/nodes/{path_part(node_id)}/survival"), models.Survival)
