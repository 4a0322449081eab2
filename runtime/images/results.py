"""The result types and errors of listing, pulling and removing the images on a node."""

from msgspec import Struct


class LoginRefused(Exception):
    """A registry rejected the credentials. The message gives the reason."""


class NodeImage(Struct, frozen=True, kw_only=True):
    """An image on a node.

    Attributes:
        names: its tags; `digests`: its names in registries, with their digests.
        size_bytes: including layers shared with other images.
        containers: how many containers use it, including containers of other programs.
        pulled: whether Hivemind pulled it. Other images are removed only if a setting allows it.
        used_at_s: when it was pulled or last used.
    """

    id: str
    names: list[str]
    digests: list[str]
    size_bytes: int
    created_at_s: float
    containers: int
    pulled: bool
    used_at_s: float


class PullUnderWay(Struct, frozen=True):
    """The progress of an image pull. `total_bytes` grows as the registry reports more layers."""

    image: str
    status: str
    current_bytes: int
    total_bytes: int


class PulledImage(Struct, frozen=True):
    """The result of an image pull. `new` is true if the image was not on the node before."""

    id: str
    digest: str | None
    new: bool


class RemovedImage(Struct, frozen=True):
    """An image that was removed. `freed_bytes` counts only the layers that no other image has."""

    id: str
    names: list[str]
    freed_bytes: int
