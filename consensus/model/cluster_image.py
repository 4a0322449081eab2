"""Images in the cluster's built-in registry. Each is stored on two nodes, and other nodes pull from those."""

from collections.abc import Iterator

from msgspec import Struct, field

from consensus.model.image import get_digest_from_reference, repository

_HUB = "docker.io/"
CONTEXT_LABEL = "hivemind.context"
"""The image label that holds `ImageVersion.made_from`. Only images built by version 0.5 or older have it."""


class ImageVersion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One version of an image in the cluster's registry.

    Attributes:
        digest: the digest of the manifest, or of the index for a multi-architecture image.
        size_bytes: the total compressed size of the blobs.
        architectures: as GOARCH values.
        blobs: the digests of all of the image's blobs, including its manifests.
        holders: the nodes that have all blobs.
        made_from: the fingerprint of the build context, if the builder reported one.
        built_by: the node that built the image for a stack, and so has its layers cached.
        replaced_at_s: when the tag moved to another image or was removed; 0 while it points to this version.
    """

    digest: str
    size_bytes: int
    blobs: list[str]
    holders: list[str]
    architectures: list[str] = field(default_factory=list)
    made_from: str = ""
    pushed_at_s: float = 0.0
    replaced_at_s: float = 0.0
    built_by: str = ""


class ClusterImage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An image name and tag in a namespace, with the history of versions that it has pointed to.

    Attributes:
        id: see `make_cluster_image_key`.
        name: the short name with its tag, such as ``web:1``; or ``web:`` for all untagged images of the repository.
        digest: the digest that the tag points to now; "" after the tag was removed.
        versions: newest first. Older versions are kept while an app revision or a job uses them.
    """

    id: str
    namespace: str
    name: str
    digest: str = ""
    versions: list[ImageVersion] = field(default_factory=list)

    def version(self, digest: str) -> ImageVersion | None:
        return next((version for version in self.versions if version.digest == digest), None)

    @property
    def current(self) -> ImageVersion | None:
        """The version that the tag points to now."""
        return self.version(self.digest) if self.digest else None


def tagged(image: str) -> str:
    """Return `image` as NAME:TAG, without a digest or Docker Hub's host: ``web:latest`` for ``web``."""
    tag = image.partition("@")[0].rpartition("/")[2].partition(":")[2] or "latest"
    path = repository(image)
    if path.startswith(_HUB):
        path = path.removeprefix(_HUB).removeprefix("library/")
    return f"{path}:{tag}"


def make_cluster_image_key(namespace: str, image: str) -> str:
    """Return the key of a ClusterImage, such as ``shop/web:1``. Namespaces have no slash, so keys are unique."""
    return f"{namespace}/{tagged(image)}"


def find_image_version(images: Iterator[ClusterImage], image: str) -> ImageVersion | None:
    """Find the version that matches the repository and digest of `image`.

    All `images` must be from one namespace.
    """
    digest, path = get_digest_from_reference(image), repository(image)
    for row in images:
        if repository(row.name) == path and (version := row.version(digest)) is not None:
            return version
    return None
