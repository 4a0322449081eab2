"""Finds the restic snapshots that have lost blobs, and the packs that held those blobs."""

from collections.abc import Collection

import trio

from runtime.backups.repository.restic.blobs import BlobStore, split_locations_into_batches
from runtime.backups.repository.restic.crypto import Corrupt
from runtime.backups.repository.restic.index import run_index_call_in_thread
from runtime.backups.repository.restic.packs import make_blob_key
from runtime.backups.repository.restic.store import DATA


async def map_lost_packs_by_tree(blobs: BlobStore, roots: Collection[str]) -> dict[str, frozenset[str]]:
    """Return the locations of the missing or damaged packs that each root tree needs. Raises StoreError."""
    are_trees_intact = True
    for root in roots:
        try:
            await run_index_call_in_thread(blobs.mark_tree_needed, root)
        except Corrupt:
            are_trees_intact = False
    survey = await run_index_call_in_thread(blobs.index.survey)
    if are_trees_intact and survey.are_all_in_usable_packs:
        return {}
    # A pack that is marked as damaged may be mostly intact, or readable again.
    readable = set[bytes]()
    for batch in split_locations_into_batches(
        each for each in survey.endangered if each.is_within_stored_pack and not each.pack.is_intact_and_unmarked
    ):
        readable.update(await blobs.read(batch, is_sealed=True))
    return await run_index_call_in_thread(_map_trees_to_damaged_packs, blobs, roots, readable)


def _map_trees_to_damaged_packs(
    blobs: BlobStore, roots: Collection[str], readable: set[bytes]
) -> dict[str, frozenset[str]]:
    """Map each root tree to the damaged packs that it needs.

    Each tree is visited once, in post-order. The walk is iterative, because directories may be nested too deeply for
    recursion.
    """

    def name_packs(key: bytes) -> set[str]:
        # If the index file is lost too, the name of the pack is unknown.
        return {blobs.store.describe_location(DATA, each.pack.id) for each in blobs.locate(key)} or {
            f"{blobs.store}/{DATA}"
        }

    def read(tree: str) -> tuple[set[str], list[str]]:
        lost, children = set[str](), list[str]()
        try:
            for node in blobs.read_tree(tree):
                children += [node.subtree] if node.subtree else []
                for key in (make_blob_key("data", each) for each in node.content or ()):
                    if key not in readable and not any(each.pack.is_intact_and_unmarked for each in blobs.locate(key)):
                        lost |= name_packs(key)
        except Corrupt:
            lost |= name_packs(make_blob_key("tree", tree))
        return lost, children

    done, opened, waiting = dict[str, frozenset[str]](), dict[str, tuple[set[str], list[str]]](), list(roots)
    while waiting:
        trio.from_thread.check_cancelled()
        if (tree := waiting.pop()) in opened:
            lost, children = opened.pop(tree)
            done[tree] = frozenset(lost.union(*(done[each] for each in children)))
        elif tree not in done:
            opened[tree] = read(tree)
            waiting += [tree, *opened[tree][1]]
    return {root: done[root] for root in roots}
