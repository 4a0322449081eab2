"""Images that the cluster itself holds: each on two nodes, from which the others get it."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct, field

from consensus.model.image import digest_in, repository

_HUB = "docker.io/"
CONTEXT_LABEL = "hivemind.context"
"""The label by which a build tells `ImageVersion.made_from`. Only images that version 0.5 or older built have it."""


class ImageVersion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An image that was pushed under a name.

    Attributes:
        digest: of its manifest, or of its index if it has several architectures.
        size_bytes: of all its blobs, compressed.
        architectures: as GOARCH values.
        blobs: the digests of all that belongs to it, its manifests included.
        holders: the nodes that have all blobs.
        made_from: the fingerprint of the files that it was built from, if its builder says so.
        built_by: the node that built it for a stack, and so has its layers in the cache.
        replaced_at_s: when the name was given to another image, or removed; 0 while the name means this one.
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
    """A name of an image in a namespace, and the images that it has meant.

    Attributes:
        id: see `image_id`.
        name: with its tag, as people write it: ``web:1``; or ``web:`` for all images of the repository without a tag.
        digest: of the image that the name means now; "" after the name was removed.
        versions: the newest first. Older ones stay while a revision of an app, or a job, uses them.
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
        """The image that the name means now."""
        return self.version(self.digest) if self.digest else None


def tagged(image: str) -> str:
    """The name of `image` with its tag, without its digest and Docker Hub's host: ``web:latest`` for ``web``."""
    tag = image.partition("@")[0].rpartition("/")[2].partition(":")[2] or "latest"
    path = repository(image)
    if path.startswith(_HUB):
        path = path.removeprefix(_HUB).removeprefix("library/")
    return f"{path}:{tag}"


def image_id(namespace: str, image: str) -> str:
    """The key of a ClusterImage: ``shop/web:1``. Namespaces have no slash, so no two names have the same key."""
    return f"{namespace}/{tagged(image)}"


def found_version(images: Iterator[ClusterImage], image: str) -> ImageVersion | None:
    """The version of one of `images`, all from one namespace, that `image` names by its repository and digest."""
    digest, path = digest_in(image), repository(image)
    for row in images:
        if repository(row.name) == path and (version := row.version(digest)) is not None:
            return version
    return None
