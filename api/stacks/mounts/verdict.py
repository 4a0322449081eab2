"""Completes the review of a deploy's mounts with what only the nodes know."""

from __future__ import annotations

from itertools import islice

import trio

from api.dispatch.call import Call
from api.stacks.mounts.refusals import MountReview
from consensus.model.volume import Volume
from runtime.volumes.gateway import LIST_FILES, FileRequest
from runtime.volumes.results import PathMissing, PathRefused, VolumeNotHere

_MAX_LISTINGS = 100


async def raise_first_refusal(call: Call, review: MountReview) -> None:
    """Raise the review's first refusal, if any. Also raises the error of a node that cannot be asked."""
    if (refusal := await trio.to_thread.run_sync(lambda: next(review.list_refusals(), None))) is not None:
        raise refusal
    doubts = await trio.to_thread.run_sync(lambda: list(islice(review.list_conditional_refusals(), _MAX_LISTINGS)))
    for each in doubts:
        keeps_files = each.new_path is not None and await _has_files(call, each.volume, each.new_path, if_file=True)
        if not keeps_files and await _has_files(call, each.volume, each.old_path):
            raise each.error


async def _has_files(call: Call, volume: Volume, path: str, *, if_file: bool = False) -> bool:
    """Return whether a folder of a volume has entries. If the path is a file, return `if_file`."""
    assert volume.node_id is not None
    try:
        found = await call.deps.nodes.call(volume.node_id, LIST_FILES, FileRequest(volume.name, f"/{path}"))
    except (PathMissing, VolumeNotHere):
        return False
    except PathRefused:
        return if_file  # It is no folder. An engine also leaves an empty file as a mount point.
    return found.total > 0
