"""The `volumes.*` cluster settings for local volumes."""

from typing import Annotated

from msgspec import Meta, Struct

from consensus.model.volume_group import MAX_COPIES, MAX_LOSS_LIMIT_S


class VolumeSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Volume settings. Each field is a separate setting with a user-facing description.

    The defaults for new volumes apply when a volume gets its first data, so a change never restarts an app.
    """

    copies: Annotated[
        int, Meta(ge=1, le=MAX_COPIES, description="how many nodes have the data of a new volume, with its writer")
    ] = 1
    pooled: Annotated[bool, Meta(description="whether new volumes without copies are in the storage pool, too")] = False
    max_loss_s: Annotated[
        float,
        Meta(ge=1, le=MAX_LOSS_LIMIT_S, description="the greatest lag at which a new volume fails over by itself"),
    ] = 60.0
    replace_after_s: Annotated[
        float, Meta(ge=0, le=365 * 86400, description="how long a node may be down until its copies are made elsewhere")
    ] = 300.0
    scrub_interval_s: Annotated[
        float, Meta(ge=0, le=365 * 86400, description="how often each node verifies its storage pool; 0 for never")
    ] = 7 * 86400.0
    update_snapshots: Annotated[
        int,
        Meta(ge=0, le=100, description="how many snapshots from before updates a pooled volume keeps; 0 takes none"),
    ] = 3
    undo_s: Annotated[
        float, Meta(ge=0, le=365 * 86400, description="how long the data that a restore or a deploy replaced is kept")
    ] = 7 * 86400.0
