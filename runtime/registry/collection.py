"""Which images need another copy, and which ones nothing uses any more. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Iterator

from msgspec import Struct

from consensus.clock_steps import NO_STEPS, Steps
from consensus.commands import Holders
from consensus.model.cluster_image import ClusterImage, ImageVersion
from consensus.model.node import NodeStatus
from consensus.store.state import State

COPIES = 2
KEPT_S = 3600.0
"""An unused image stays for this time after its name was given to another one: a deploy may just be about to use it."""
UNTAGGED_S = 86400.0
"""An image without a tag stays for this time: an index that refers to it may follow, when other machines have built the
images for their architectures."""


class Copy(Struct, frozen=True):
    """An image that too few nodes have.

    Attributes:
        image: the row's id.
        holders: the nodes that have it and will keep it.
        targets: the nodes that may get it, the best ones first.
    """

    image: str
    digest: str
    blobs: list[str]
    holders: list[str]
    targets: list[str]


LOST_S = 30.0
"""A lost node keeps its copies for this time, in which a virtual machine can reboot."""


def _nodes(state: State, *statuses: NodeStatus) -> list[str]:
    return sorted(node.id for node in state.nodes.values() if node.status in statuses)


def in_order(nodes: Iterable[str], key: str) -> list[str]:
    """`nodes` in an order that is the same everywhere, and different for each `key`, so that images spread."""
    return sorted(nodes, key=lambda node_id: hashlib.sha256(f"{key} {node_id}".encode()).digest())


def is_ready(state: State, node_id: str) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and node.status is NodeStatus.READY


def sources_for(state: State, node_id: str, digest: str, holders: Iterable[str]) -> list[str]:
    """The nodes of which `node_id` gets a blob, those that are ready first.

    The order differs by node and blob, so that many pulls at once use the links of all holders.
    """
    ordered = in_order(set(holders) - {node_id}, f"{node_id} {digest}")
    return sorted(ordered, key=lambda each: not is_ready(state, each))


def repository_of(key: str) -> str:
    """The part that all tags of an image share, of the key of a row."""
    return key.rpartition(":")[0]


def copies(state: State, node_id: str, now_s: float) -> Iterator[Copy]:
    """The copies for `node_id` to make: of images on too few nodes, of which it is the first that has them.

    Nodes that restart keep their copies. Those of removed nodes are replaced at once.
    """
    ready = _nodes(state, NodeStatus.READY)
    away = (state.nodes[each] for each in _nodes(state, NodeStatus.LOST))
    waited_for = [node.id for node in away if now_s - node.status_since_s < LOST_S]
    present = frozenset((*ready, *waited_for, *_nodes(state, NodeStatus.RESTARTING)))
    for row in state.cluster_images.values():
        for version in row.versions:
            holders = [each for each in version.holders if each in present]
            able = sorted(set(holders) & set(ready))
            others = [each for each in ready if each not in holders and not state.nodes[each].draining]
            if len(holders) < COPIES and others and able and able[0] == node_id:
                targets = in_order(others, repository_of(row.id))
                yield Copy(row.id, version.digest, version.blobs, sorted(holders), targets)


def handed_over(state: State, node_id: str) -> Iterator[Copy]:
    """The copies that replace those of `node_id`, which leaves the cluster. Other nodes that drain may leave, too."""
    ready = [each for each in _nodes(state, NodeStatus.READY) if each != node_id and not state.nodes[each].draining]
    for row in state.cluster_images.values():
        for version in row.versions:
            holders = sorted(set(version.holders) & set(ready))
            others = set(ready) - set(holders)
            if node_id in version.holders and len(holders) < COPIES and others:
                yield Copy(row.id, version.digest, version.blobs, holders, in_order(others, repository_of(row.id)))


def sole_copies(
    state: State, node_id: str, leaving: Collection[str] = ()
) -> Iterator[tuple[ClusterImage, ImageVersion]]:
    """The images that would be lost with the disk of `node_id`, which may have left the cluster already.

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


def has_unused(state: State, now_s: float, steps: Steps = NO_STEPS) -> bool:
    """Whether `unused` may find anything."""
    return any(_is_old(version, now_s, steps) for row in state.cluster_images.values() for version in row.versions)


def unused(
    images: Collection[ClusterImage], used: Collection[tuple[str, str]], now_s: float, steps: Steps = NO_STEPS
) -> dict[str, list[str]]:
    """The digests to forget by row. `used`: the namespaces and digests that specs use."""
    used = {*used, *_without_index(images, now_s, steps)}
    found = {
        row.id: [
            version.digest
            for version in row.versions
            if _is_old(version, now_s, steps) and (row.namespace, version.digest) not in used
        ]
        for row in images
    }
    return {key: digests for key, digests in found.items() if digests}


def _without_index(images: Collection[ClusterImage], now_s: float, steps: Steps) -> set[tuple[str, str]]:
    """The namespaces and digests of images without a tag for which an index may still come."""
    untagged = [row for row in images if row.name.endswith(":")]
    waiting = {
        (row.namespace, version.digest)
        for row in untagged
        for version in row.versions
        if now_s - version.pushed_at_s < UNTAGGED_S + steps.delay_s(version.pushed_at_s)
    }
    if not waiting:
        return waiting
    tagged = (row for row in images if not row.name.endswith(":"))
    return waiting - {(row.namespace, digest) for row in tagged for version in row.versions for digest in version.blobs}


def _is_old(version: ImageVersion, now_s: float, steps: Steps) -> bool:
    return bool(version.replaced_at_s) and now_s - version.replaced_at_s >= KEPT_S + steps.delay_s(
        version.replaced_at_s
    )


def is_first(state: State, node_id: str) -> bool:
    """Whether this is the node that forgets images: the first that is ready."""
    return _nodes(state, NodeStatus.READY)[:1] == [node_id]


def is_orphaned(state: State, version: ImageVersion) -> bool:
    """Whether no node of the cluster counts as a holder, as after a recovery from a backup."""
    holders = (state.nodes.get(node_id) for node_id in version.holders)
    return all(node is None or node.status is NodeStatus.LEFT for node in holders)


def found_again(state: State, node_id: str, stored: Collection[str]) -> Iterator[Holders]:
    """The images without a holder that `node_id` has completely, because it was one before. `stored`: its blobs."""
    for row in state.cluster_images.values():
        for version in row.versions:
            if is_orphaned(state, version) and stored and set(version.blobs) <= set(stored):
                yield Holders(row.id, version.digest, [node_id])


def without_holder(state: State, node_id: str, stored: Collection[str]) -> Iterator[Holders]:
    """The holders that remain of the images of which `node_id` counts as one, but has not even the manifest.

    That happens when a machine with an empty disk takes the name of a holder. `stored`: its blobs.
    """
    for row in state.cluster_images.values():
        for version in row.versions:
            if node_id in version.holders and version.digest not in stored:
                yield Holders(row.id, version.digest, [each for each in version.holders if each != node_id])


def held_blobs(state: State, node_id: str) -> frozenset[str]:
    """The digests that `node_id` has as a holder of images."""
    return _blobs(version for version in _versions(state) if node_id in version.holders)


def blobs_to_keep(state: State, node_id: str) -> frozenset[str]:
    """The digests that `node_id` must not delete."""
    return _blobs(version for version in _versions(state) if node_id in version.holders or is_orphaned(state, version))


def _versions(state: State) -> Iterator[ImageVersion]:
    for row in state.cluster_images.values():
        yield from row.versions


def _blobs(versions: Iterable[ImageVersion]) -> frozenset[str]:
    return frozenset(digest for version in versions for digest in version.blobs)
