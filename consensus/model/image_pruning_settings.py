"""The `images.*` cluster settings, which control the pruning of unused images on nodes."""

from typing import Annotated

from msgspec import Meta, Struct


class ImageSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Image pruning settings. Each field is a separate setting with a user-facing description.

    By default, images are removed long before the node counts as full (`runtime/node/disks.py`).
    """

    prune: Annotated[bool, Meta(description="whether nodes remove images that nothing uses")] = True
    max_unused_s: Annotated[
        float, Meta(ge=0, le=10 * 365 * 86400, description="how long an unused image stays on a node")
    ] = 7 * 86400.0
    min_free: Annotated[
        float,
        Meta(
            ge=0,
            le=0.9,
            description="the free share of a node's disk below which unused images are removed earlier, oldest first",
        ),
    ] = 0.15
    max_build_cache: Annotated[
        float, Meta(ge=0, le=0.9, description="the share of a node's disk that the build cache may keep after a build")
    ] = 0.1
    prune_foreign: Annotated[
        bool, Meta(description="whether nodes also remove unused images that Hivemind did not pull")
    ] = False
