"""Completes the review of a deploy's mounts with what only the nodes know."""

from __future__ import annotations

from itertools import islice

import trio

from api.dispatch.call import Call
from api.stacks.mounts.refusals import MountReview
from consensus.model.volume import Volume
from runtime.volumes.gateway import LIST_FILES, FileRequest
from runtime.volumes.results import PathMissing, PathRefused, VolumeNotHere

_MAX_COVERED_FOLDERS = 100


async def raise_first_refusal(call: Call, review: MountReview) -> None:
    """Raise the review's first refusal, if any. Also raises the error of a node that cannot be asked."""
    if (refusal := await trio.to_thread.run_sync(lambda: next(review.list_refusals(), None))) is not None:
        raise refusal
    covered = await trio.to_thread.run_sync(lambda: list(islice(review.list_covered_folders(), _MAX_COVERED_FOLDERS)))
    for volume, path, refusal in covered:
        if await _has_files(call, volume, path):
            raise refusal


async def _has_files(call: Call, volume: Volume, path: str) -> bool:
    assert volume.node_id is not None
    try:
        found = await call.deps.nodes.call(volume.node_id, LIST_FILES, FileRequest(volume.name, f"/{path}"))
    except (PathMissing, VolumeNotHere):
        return False
    except PathRefused:
        return False  # It is no folder, such as the empty file that an engine leaves as a mount point.
    return found.total > 0
