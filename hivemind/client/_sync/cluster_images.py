# Made from _async by scripts/sync_client.py; change it there.
"""The operations of cluster images."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncClusterImageMethods(SyncOperations):
    """The operations of cluster images."""

    def cluster_images(self, **query: Scalar) -> Page[models.ClusterImage]:
        """List the images that the cluster holds."""
        return self.list_of("/images/held", "images", models.ClusterImage, query)

    def remove_cluster_image(self, image: str, *, namespace: str | None = None) -> models.Done:
        """Untag an image. The image itself is kept while revisions of apps use it."""
        body = given({"image": image, "namespace": namespace})
        return typed(self.post("/images/remove", body), models.Done)
