"""Plans the registry's replication and garbage collection: which images to copy, and which to delete.

A holder is a node that is recorded as storing an image. This module does no I/O.
"""

import hashlib
from collections.abc import Collection, Iterable, Iterator

from msgspec import Struct

from consensus.clock_steps import NO_STEPS, ClockJumps
from consensus.commands import Holders
from consensus.model.cluster_image import ClusterImage, ImageVersion
from consensus.model.node import NodeStatus
from consensus.store.state import State

COPIES = 2
REPLACED_RETENTION_S = 3600.0
"""How long an unused image is kept after its tag moves to another image. A deploy may be about to use the old image."""
UNTAGGED_RETENTION_S = 86400.0
"""How long an untagged image is kept. An index that refers to it may follow, once other machines have built the images
for their architectures.
"""


class UnderReplicatedImage(Struct, frozen=True):
    """An under-replicated image, with the nodes that could receive a copy.

    Attributes:
        image: the ID of the image's row.
        holders: the nodes that have the image and will keep it.
        targets: the nodes that may receive it, best first.
    """

    image: str
    digest: str
    blobs: list[str]
    holders: list[str]
    targets: list[str]


LOST_NODE_GRACE_S = 30.0
"""How long a lost node's copies still count. This is enough for a virtual machine to reboot."""


def _list_nodes_with_status(state: State, *statuses: NodeStatus) -> list[str]:
    return sorted(node.id for node in state.nodes.values() if node.status in statuses)


def rendezvous_order(nodes: Iterable[str], key: str) -> list[str]:
    """Sort `nodes` by rendezvous hashing on `key`, so that all nodes agree and images spread evenly."""
    return sorted(nodes, key=lambda node_id: hashlib.sha256(f"{key} {node_id}".encode()).digest())


def is_ready(state: State, node_id: str) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and node.status is NodeStatus.READY


def list_blob_sources(state: State, node_id: str, digest: str, holders: Iterable[str]) -> list[str]:
    """Return the nodes from which `node_id` should fetch a blob, ready nodes first.

    The order differs by node and blob, so that many simultaneous pulls use the links of all holders.
    """
    ordered = rendezvous_order(set(holders) - {node_id}, f"{node_id} {digest}")
    return sorted(ordered, key=lambda each: not is_ready(state, each))


def strip_tag_from_image_key(key: str) -> str:
    """Return an image row's key without its tag."""
    return key.rpartition(":")[0]


def plan_image_replication(state: State, node_id: str, now_s: float) -> Iterator[UnderReplicatedImage]:
    """Yield the under-replicated images that `node_id` must copy to other nodes.

    Of the ready nodes that store an image, the first is responsible.

    Copies on restarting nodes still count. Copies on removed nodes are replaced immediately.
    """
    ready = _list_nodes_with_status(state, NodeStatus.READY)
    away = (state.nodes[each] for each in _list_nodes_with_status(state, NodeStatus.LOST))
    waited_for = [node.id for node in away if now_s - node.status_since_s < LOST_NODE_GRACE_S]
    present = frozenset((*ready, *waited_for, *_list_nodes_with_status(state, NodeStatus.RESTARTING)))
    for row in state.cluster_images.values():
        for version in row.versions:
            holders = [each for each in version.holders if each in present]
            able = sorted(set(holders) & set(ready))
            others = [each for each in ready if each not in holders and not state.nodes[each].draining]
            if len(holders) < COPIES and others and able and able[0] == node_id:
                targets = rendezvous_order(others, strip_tag_from_image_key(row.id))
                yield UnderReplicatedImage(row.id, version.digest, version.blobs, sorted(holders), targets)


def plan_copies_before_node_leaves(state: State, node_id: str) -> Iterator[UnderReplicatedImage]:
    """Yield the copies needed before `node_id` leaves the cluster.

    Other draining nodes do not count as holders or targets, since they may leave too.
    """
    ready = [
        each
        for each in _list_nodes_with_status(state, NodeStatus.READY)
        if each != node_id and not state.nodes[each].draining
    ]
    for row in state.cluster_images.values():
        for version in row.versions:
            holders = sorted(set(version.holders) & set(ready))
            others = set(ready) - set(holders)
            if node_id in version.holders and len(holders) < COPIES and others:
                yield UnderReplicatedImage(
                    row.id,
                    version.digest,
                    version.blobs,
                    holders,
                    rendezvous_order(others, strip_tag_from_image_key(row.id)),
                )


def list_images_only_on_node(
    state: State, node_id: str, leaving: Collection[str] = ()
) -> Iterator[tuple[ClusterImage, ImageVersion]]:
    """Yield the images that would be lost with the disk of `node_id`, which may have left the cluster already.

    Copies count only on nodes that are ready, and that neither drain nor are in `leaving`.
    """

    def stays(holder: str) -> bool:
        if holder == node_id or holder in leaving:
            return False
        return is_ready(state, holder) and not state.nodes[holder].draining

    for _, row in sorted(state.cluster_images.items()):
        for version in row.versions:
            if node_id in version.holders and not any(map(stays, version.holders)):
                yield row, version


def may_have_unused_images(state: State, now_s: float, steps: ClockJumps = NO_STEPS) -> bool:
    """Return whether `find_unused_images` could find anything, as a cheap preliminary check."""
    return any(
        _is_past_retention(version, now_s, steps) for row in state.cluster_images.values() for version in row.versions
    )


def find_unused_images(
    images: Collection[ClusterImage], used: Collection[tuple[str, str]], now_s: float, steps: ClockJumps = NO_STEPS
) -> dict[str, list[str]]:
    """Return the digests of the image versions to delete, by row ID.

    `used` holds the (namespace, digest) pairs that specs refer to.
    """
    used = {*used, *_find_images_awaiting_index(images, now_s, steps)}
    found = {
        row.id: [
            version.digest
            for version in row.versions
            if _is_past_retention(version, now_s, steps) and (row.namespace, version.digest) not in used
        ]
        for row in images
    }
    return {key: digests for key, digests in found.items() if digests}


def _find_images_awaiting_index(
    images: Collection[ClusterImage], now_s: float, steps: ClockJumps
) -> set[tuple[str, str]]:
    """Return the (namespace, digest) pairs of recent untagged images.

    A later multi-architecture index may refer to them.
    """
    untagged = [row for row in images if row.name.endswith(":")]
    waiting = {
        (row.namespace, version.digest)
        for row in untagged
        for version in row.versions
        if now_s - version.pushed_at_s < UNTAGGED_RETENTION_S + steps.delay_s(version.pushed_at_s)
    }
    if not waiting:
        return waiting
    tagged = (row for row in images if not row.name.endswith(":"))
    return waiting - {(row.namespace, digest) for row in tagged for version in row.versions for digest in version.blobs}


def _is_past_retention(version: ImageVersion, now_s: float, steps: ClockJumps) -> bool:
    return bool(version.replaced_at_s) and now_s - version.replaced_at_s >= REPLACED_RETENTION_S + steps.delay_s(
        version.replaced_at_s
    )


def is_garbage_collector(state: State, node_id: str) -> bool:
    """Return whether `node_id` is the first ready node, which is responsible for deleting unused images."""
    return _list_nodes_with_status(state, NodeStatus.READY)[:1] == [node_id]


def is_orphaned(state: State, version: ImageVersion) -> bool:
    """Return whether none of the image's holders is still in the cluster, as after recovery from a backup."""
    holders = (state.nodes.get(node_id) for node_id in version.holders)
    return all(node is None or node.status is NodeStatus.LEFT for node in holders)


def is_unavailable(state: State, version: ImageVersion) -> bool:
    """Return whether all of the image's holders are lost or have left the cluster."""
    holders = (state.nodes.get(node_id) for node_id in version.holders)
    return all(node is None or node.status in (NodeStatus.LOST, NodeStatus.LEFT) for node in holders)


def plan_orphan_adoption(state: State, node_id: str, stored: Collection[str]) -> Iterator[Holders]:
    """Yield holder updates for orphaned images that `node_id` still stores completely.

    `stored` holds the digests of the node's blobs.
    """
    for row in state.cluster_images.values():
        for version in row.versions:
            if is_orphaned(state, version) and stored and set(version.blobs) <= set(stored):
                yield Holders(row.id, version.digest, [node_id])


def plan_stale_holder_removal(state: State, node_id: str, stored: Collection[str]) -> Iterator[Holders]:
    """Yield holder updates that remove `node_id` from images whose manifest it does not store.

    This happens when a machine with an empty disk takes over a holder's name. `stored` holds the digests of the node's
    blobs.
    """
    for row in state.cluster_images.values():
        for version in row.versions:
            if node_id in version.holders and version.digest not in stored:
                yield Holders(row.id, version.digest, [each for each in version.holders if each != node_id])


def list_blobs_held_by_node(state: State, node_id: str) -> frozenset[str]:
    """Return the blob digests of all images that list `node_id` as a holder."""
    return _collect_blob_digests(version for version in _iter_image_versions(state) if node_id in version.holders)


def blobs_to_keep(state: State, node_id: str) -> frozenset[str]:
    """Return the blob digests that `node_id` must not delete."""
    return _collect_blob_digests(
        version for version in _iter_image_versions(state) if node_id in version.holders or is_orphaned(state, version)
    )


def _iter_image_versions(state: State) -> Iterator[ImageVersion]:
    for row in state.cluster_images.values():
        yield from row.versions


def _collect_blob_digests(versions: Iterable[ImageVersion]) -> frozenset[str]:
    return frozenset(digest for version in versions for digest in version.blobs)
