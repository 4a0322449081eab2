# Made from _async by scripts/sync_client.py; change it there.
"""The operations of stack adoption."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncStackAdoptionMethods(SyncOperations):
    """The operations of stack adoption."""

    def stack_adoption(
        self, name: str, *, directory: str | None = None, services: str | None = None
    ) -> models.AdoptionInputs:
        """Get the shared folders and the images of the compose project that the stack would adopt."""
        return typed(
            self.get(f"/stacks/{path_part(name)}/adoption", directory=directory, services=services),
            models.AdoptionInputs,
        )
