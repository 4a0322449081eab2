# Made from _async by scripts/sync_client.py; change it there.
"""The operations of previews."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncPreviewMethods(SyncOperations):
    """The operations of previews."""

    def previews(self, name: str, **query: Scalar) -> Page[models.Preview]:
        """List the preview environments of a stack's pull requests, newest first. Ended previews are listed for 30
        days.
        """
        return self.list_of(f"/stacks/{path_part(name)}/previews", "previews", models.Preview, query)

    def end_preview(self, name: str, number: str) -> models.Done:
        """End a preview environment, and delete its objects and data. The pull request's next commit recreates it."""
        return typed(self.delete(f"/stacks/{path_part(name)}/previews/{path_part(number)}"), models.Done)
