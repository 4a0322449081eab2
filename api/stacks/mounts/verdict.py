"""Runs the checks of a deploy's mounts, and raises the first refusal."""

from collections.abc import Iterator
from itertools import islice

import trio

from api.dispatch.call import Call
from api.http.errors import ApiError
from api.specs.volume_contents import would_hide_files
from api.stacks.mounts import folders_in_place, moved_folders, namesakes, nested_homes, other_stacks, replaced_homes
from api.stacks.mounts.old_neighbours import check_folders_of_older_stacks
from api.stacks.mounts.review import MountReview
from api.stacks.mounts.unknown_origins import raise_for_unknown_origins
from runtime.volumes.mounting.host_paths import FIND_PATHS

_MAX_LISTINGS = 100


async def raise_first_refusal(call: Call, review: MountReview) -> None:
    """Raise the review's first refusal, if any. Also raises the error of a node that cannot be asked."""
    # First, because the steps of the other refusals assume that the stack is this project's.
    suspicions = await trio.to_thread.run_sync(lambda: list(islice(namesakes.list_suspicions(review), _MAX_LISTINGS)))
    if (certain := next((each for each in suspicions if each.folder is None), None)) is not None:
        raise certain.error
    if (refusal := await trio.to_thread.run_sync(lambda: next(_list_refusals(review), None))) is not None:
        raise refusal
    for folder, error in {each.folder: each.error for each in reversed(suspicions) if each.folder}.items():
        assert review.own_node is not None
        # Only users with access to nodes may learn which paths exist there.
        if not call.author.may_grant_node_access:
            raise error
        existing = await call.deps.nodes.call(review.own_node, FIND_PATHS, [folder])
        if existing:
            raise error
    doubts = await trio.to_thread.run_sync(
        lambda: list(islice(replaced_homes.list_conditional_refusals(review), _MAX_LISTINGS))
    )
    for each in doubts:
        if await would_hide_files(call, each.old, each.new):
            raise each.error
    if review.project_specs:
        await raise_for_unknown_origins(call, review)


def _list_refusals(review: MountReview) -> Iterator[ApiError]:
    """Yield the refusals. Only the first matters, because its decision may settle the others."""
    yield from moved_folders.check_moved_folders(review)
    yield from moved_folders.check_folders_moved_into_mounts(review)
    yield from replaced_homes.check_replaced_homes(review)
    yield from moved_folders.check_folders_with_known_files(review)
    yield from nested_homes.check_hidden_homes(review)
    yield from nested_homes.check_returns_to_left_homes(review)
    # Until such a stack has an origin, the next check would take its project's second stack for the folder's owner.
    yield from check_folders_of_older_stacks(review)
    yield from other_stacks.check_other_projects(review)
    yield from other_stacks.check_new_host_paths(review)
    yield from folders_in_place.check_copies_of_folders_in_place(review)
    replaced_homes.note_left_homes(review)
    other_stacks.note_copied_projects(review)
