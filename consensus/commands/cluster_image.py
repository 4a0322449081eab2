"""Raft commands for the images in the cluster's built-in registry."""

from msgspec import Struct

from consensus.commands.base import Command
from consensus.model.cluster_image import ImageVersion
from consensus.model.namespace import Name


class PushImage(Command, frozen=True):
    """Tag `version` as `image` in `namespace`. The nodes listed as its holders already have all of its blobs.

    If `image` has a digest, as in ``web@sha256:…``, the version is stored without a tag.
    """

    namespace: Name
    image: str
    version: ImageVersion


class RemoveImageName(Command, frozen=True):
    """Remove an image name. Its images stay for as long as an app revision or a job uses them."""

    namespace: Name
    image: str


class Holders(Struct, frozen=True):
    """The nodes that store one image. `id` is the key of the image's row, and `digest` selects the version."""

    id: str
    digest: str
    nodes: list[str]


class ReportImageHolders(Command, frozen=True):
    """Record which nodes store images, after an image was copied."""

    holders: list[Holders]


class ForgetImages(Command, frozen=True):
    """Delete the records of untagged images, unless something still uses them.

    `digests` lists the images to delete, by row id.
    """

    digests: dict[str, list[str]]
