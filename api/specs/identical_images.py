"""Keeps the running digest if a tag has moved but still resolves to the same image on the app's nodes.

The digest of a multi-platform image index also changes when images for other architectures, attestations or annotations
change.
"""

from msgspec.structs import replace

from api.deps import CompareImages
from api.specs.image_digest_pinning import ResolvedDigests, list_unresolved_images, strip_image_digests
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.rollout import are_replicas_compatible
from consensus.model.anonymous_volume import upgrade_legacy_volumes
from consensus.model.app_spec import AppSpec
from consensus.model.architecture import normalize_architecture
from consensus.model.image_pin import digests_by_image
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State
lazy from api.dispatch.call import Call


def list_replica_architectures(state: State, stored: WorkloadSpec, *, may_move: bool = False) -> frozenset[str]:
    """Return the CPU architectures on which the workload's replicas run.

    If any node may get a replica, return the architectures of all nodes.
    """
    is_placed = isinstance(stored, AppSpec) and not stored.is_global and not may_move
    node_ids = {task.node_id for task in state.list_app_tasks(stored.name) if task.wanted} if is_placed else set()
    nodes = [node for node in state.nodes.values() if node.id in node_ids]
    if not nodes or len(nodes) < len(node_ids):
        nodes = list(state.nodes.values())
    return frozenset(normalize_architecture(node.facts.architecture) for node in nodes)


async def is_same_image(compare: CompareImages, state: State, stored: AppSpec, tag: str, old: str, new: str) -> bool:
    """Return whether two digests of `tag` resolve to the same image for all replicas of the app."""
    return old == new or await compare(tag, stored.namespace, old, new, list_replica_architectures(state, stored))


async def keep_digests_if_identical[W: WorkloadSpec](call: Call, requested: W, pinned: W, stored: WorkloadSpec) -> W:
    """Keep the digests of `stored` if every moved tag still resolves to an identical image.

    In that case, return `requested` with the stored digests. Otherwise return `pinned`, which is `requested` with its
    tags resolved. A digest that the request specifies explicitly is never replaced.
    """
    state, running, found = call.state, digests_by_image(stored), digests_by_image(pinned)
    tags = list_unresolved_images(requested)
    moved = {tag: running[tag] for tag in tags if tag in running and found[tag].digest not in ("", running[tag].digest)}
    if not moved or not all(old.digest for old in moved.values()):
        return pinned
    architectures = list_replica_architectures(
        state, stored, may_move=not _update_keeps_replicas(state, stored, requested)
    )
    for tag, old in moved.items():
        if not await call.deps.compare_images(tag, stored.namespace, old.digest, found[tag].digest, architectures):
            return pinned
    return ResolvedDigests({tag: found[tag] for tag in tags} | moved, []).pin_spec(requested)


def _update_keeps_replicas(state: State, stored: WorkloadSpec, requested: WorkloadSpec) -> bool:
    """Return whether the update would leave the replicas running, ignoring image digests."""
    if not (isinstance(stored, AppSpec) and isinstance(requested, AppSpec)):
        return False
    before, after = (
        replace(upgrade_legacy_volumes(strip_image_digests(spec)), name="")
        for spec in (to_user_facing_spec(state, stored), requested)
    )
    return are_replicas_compatible(state, before, after)
