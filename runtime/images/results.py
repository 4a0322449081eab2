"""The images on a node, as the image gateway lists, pulls and removes them."""

from __future__ import annotations

from msgspec import Struct


class LoginRefused(Exception):
    """A registry refused a login; the text says why."""


class NodeImage(Struct, frozen=True, kw_only=True):
    """An image on a node.

    Attributes:
        names: its tags; `digests`: its names in registries, with their digests.
        size_bytes: with the layers that other images have, too.
        containers: how many containers use it, also those of other programs.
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
    """The progress of a pull. `total_bytes` grows while the registry names more layers."""

    image: str
    status: str
    current_bytes: int
    total_bytes: int


class PulledImage(Struct, frozen=True):
    """`new`: whether the image was not on the node before."""

    id: str
    digest: str | None
    new: bool


class RemovedImage(Struct, frozen=True):
    """`freed_bytes` counts the layers that no other image has."""

    id: str
    names: list[str]
    freed_bytes: int
