"""Finds the nodes that store a given blob of the cluster's registry. Does no I/O."""

from collections.abc import Callable

from msgspec import Struct

from consensus.model.cluster_image import ClusterImage
from consensus.store.persistent_map import Map


class _CachedBlobs(Struct, frozen=True):
    """The cached blob digests of all image versions in `row`."""

    row: ClusterImage
    blobs: frozenset[str]


class BlobHolders:
    """Looks up the nodes that store a blob. `images` returns the cluster's current image rows.

    Each row's blobs are cached until the row changes. With thousands of images, rebuilding everything after each push
    would stall the event loop.
    """

    def __init__(self, images: Callable[[], Map[str, ClusterImage]]) -> None:
        self._images = images
        self._known: dict[str, _CachedBlobs] = {}

    def find_holders(self, digest: str, namespace: str | None = None) -> frozenset[str] | None:
        """Return the nodes that hold an image with this blob, or None if no image contains it.

        If `namespace` is given, only its images are considered.
        """
        images = self._images()
        if len(self._known) > len(images):
            self._known = {key: known for key, known in self._known.items() if key in images}
        found = [
            frozenset(version.holders)
            for key, row in images.items()
            if (namespace is None or row.namespace == namespace) and digest in self._get_cached_digests(key, row)
            for version in row.versions
            if digest in version.blobs
        ]
        return frozenset().union(*found) if found else None

    def _get_cached_digests(self, key: str, row: ClusterImage) -> frozenset[str]:
        known = self._known.get(key)
        if known is None or known.row is not row:
            blobs = frozenset[str]().union(*(version.blobs for version in row.versions))
            known = self._known[key] = _CachedBlobs(row, blobs)
        return known.blobs
