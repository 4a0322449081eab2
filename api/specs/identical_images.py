"""Keeps the running digest when a tag has moved, but not to another image for the nodes that run it.

The digest of an index also changes with the images of other architectures, and with attestations and annotations.
"""

from __future__ import annotations

from msgspec.structs import replace

from api.deps import CompareImages
from api.dispatch.call import Call
from api.specs.image_pins import Pins, W, list_unresolved_images, unpin
from consensus.apply.naming import as_written
from consensus.apply.rollout import alike
from consensus.model.anonymous_volume import upgraded
from consensus.model.app_spec import AppSpec
from consensus.model.architecture import architecture
from consensus.model.image_pin import map_tags
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State


def list_architectures(state: State, stored: WorkloadSpec, *, may_move: bool = False) -> frozenset[str]:
    """Return the architectures whose images matter: those of the replicas' nodes, or of all if any may get one."""
    is_placed = isinstance(stored, AppSpec) and not stored.is_global and not may_move
    node_ids = {task.node_id for task in state.list_app_tasks(stored.name) if task.wanted} if is_placed else set()
    nodes = [node for node in state.nodes.values() if node.id in node_ids]
    if not nodes or len(nodes) < len(node_ids):
        nodes = list(state.nodes.values())
    return frozenset(architecture(node.facts.architecture) for node in nodes)


async def is_identical(compare: CompareImages, state: State, stored: AppSpec, tag: str, old: str, new: str) -> bool:
    """Return whether two digests of `tag` mean the same image for all replicas of the app."""
    return old == new or await compare(tag, stored.namespace, old, new, list_architectures(state, stored))


async def keep_identical(call: Call, requested: W, pinned: W, stored: WorkloadSpec) -> W:
    """Return `pinned`, or `requested` with the digests of `stored` if all tags that have moved mean the same images.

    `pinned` is `requested` with its tags resolved. A digest that the request itself names always stays.
    """
    state, running, found = call.state, map_tags(stored), map_tags(pinned)
    tags = list_unresolved_images(requested)
    moved = {tag: running[tag] for tag in tags if tag in running and found[tag].digest not in ("", running[tag].digest)}
    if not moved or not all(old.digest for old in moved.values()):
        return pinned
    architectures = list_architectures(state, stored, may_move=not _keeps_replicas(state, stored, requested))
    for tag, old in moved.items():
        if not await call.deps.compare_images(tag, stored.namespace, old.digest, found[tag].digest, architectures):
            return pinned
    return Pins({tag: found[tag] for tag in tags} | moved, []).pin_spec(requested)


def _keeps_replicas(state: State, stored: WorkloadSpec, requested: WorkloadSpec) -> bool:
    """Return whether the replicas stay unless they get another image."""
    if not (isinstance(stored, AppSpec) and isinstance(requested, AppSpec)):
        return False
    before, after = (replace(upgraded(unpin(spec)), name="") for spec in (as_written(state, stored), requested))
    return alike(state, before, after)
