# Made from _async by scripts/sync_client.py; change it there.
"""The operations of images."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncImageMethods(SyncOperations):
    """The operations of images."""

    def images(self, **query: Scalar) -> Page[models.Image]:
        """List the images on the nodes."""
        return self.list_of("/images", "images", models.Image, query)

    def pulls(self, **query: Scalar) -> Page[models.Pull]:
        """List the image pulls in progress."""
        return self.list_of("/images/pulls", "pulls", models.Pull, query)

    def pull_image(self, image: str, *, node: str | None = None, namespace: str | None = None) -> models.ImagePulled:
        """Pull an image on one node or on all. The request returns when the pulls have finished."""
        body = given({"image": image, "node": node, "namespace": namespace})
        return typed(self.post("/images/pull", body), models.ImagePulled)

    def check_login(self, host: str, username: str, password: str) -> models.Done:
        """Check the credentials for an image registry, without storing them."""
        body = {"host": host, "username": username, "password": password}
        return typed(self.post("/images/check-login", body), models.Done)

    def prune_images(
        self, *, node: str | None = None, all: bool | None = None, dry_run: bool | None = None
    ) -> models.ImagesPruned:
        """Remove unused images from one node or from all."""
        body = given({"node": node, "all": all, "dry_run": dry_run})
        return typed(self.post("/images/prune", body), models.ImagesPruned)
