"""Tests registry maintenance, where one failing image must not block other replication or disk cleanup."""

from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest
import trio

from consensus.commands import RemoveNode
from consensus.model.node import NodeStatus
from hivemind.node.host.data_dir import forget_cluster
from runtime.registry.blob_store import GRACE_PERIOD_S
from runtime.registry.digests import compute_digest
from runtime.registry.maintenance_plan import LOST_NODE_GRACE_S
from tests.runtime.registry.registries import Registries

IMAGES = ("a", "b", "c", "d")


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Registries]:
    """Node n1 was alone when images were pushed. It also has a blob that no image needs any more."""
    async with trio.open_nursery() as nursery:
        cluster = Registries(tmp_path, nursery)
        await cluster.join("n1")
        for image in IMAGES:
            await cluster.nodes["n1"].push(image, image.encode())
        await cluster.nodes["n1"].upload(b"unused")
        cluster.later_s += GRACE_PERIOD_S + LOST_NODE_GRACE_S
        yield cluster
        nursery.cancel_scope.cancel()


def _map_holders(cluster: Registries, images: Sequence[str] = IMAGES) -> dict[str, str]:
    return {image: " ".join(cluster.holders(f"{image}:1")) for image in images}


async def test_a_full_node_leaves_replication_to_others(cluster: Registries) -> None:
    await cluster.join("n2")
    await cluster.join("n3")
    cluster.nodes["n2"].min_free = 1.0
    await cluster.nodes["n1"].upkeep.check_once()
    assert _map_holders(cluster) == dict.fromkeys(IMAGES, "n1 n3")
    assert compute_digest(b"unused") not in cluster.nodes["n1"].blobs


async def test_a_lost_blob_affects_only_its_image(cluster: Registries) -> None:
    cluster.nodes["n1"].content.blobs.remove([compute_digest(b"a")])
    await cluster.join("n2")
    await cluster.nodes["n1"].upkeep.check_once()
    assert _map_holders(cluster) == {
        "a": "n1",
        **dict.fromkeys(IMAGES[1:], "n1 n2"),
    }
    assert compute_digest(b"unused") not in cluster.nodes["n1"].blobs


async def test_a_node_with_an_empty_disk_stops_counting_as_a_holder(cluster: Registries) -> None:
    blobs = cluster.nodes["n1"].content.blobs
    blobs.remove([digest for digest, _ in blobs.list_blobs()])
    await cluster.nodes["n1"].upkeep.check_once()
    assert _map_holders(cluster) == dict.fromkeys(IMAGES, "")


async def test_a_leaving_node_hands_over_its_blobs(cluster: Registries) -> None:
    """It waits neither for the full node nor for the image that it has lost itself."""
    cluster.nodes["n1"].content.blobs.remove([compute_digest(b"a")])
    await cluster.join("n2")
    await cluster.join("n3")
    cluster.nodes["n2"].min_free = 1.0
    await cluster.nodes["n1"].upkeep.hand_over_images()
    assert _map_holders(cluster, IMAGES[1:]) == dict.fromkeys(IMAGES[1:], "n3")


async def test_a_node_waits_until_another_one_has_free_space(
    cluster: Registries, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.join("n2")
    cluster.nodes["n2"].min_free = 1.0

    async def make_room(pause_s: float) -> None:
        assert cluster.holders("a:1") == ["n1"]
        cluster.nodes["n2"].min_free = 0.0

    monkeypatch.setattr(trio, "sleep", make_room)
    await cluster.nodes["n1"].upkeep.hand_over_images()
    assert _map_holders(cluster) == dict.fromkeys(IMAGES, "n2")


async def test_a_node_waits_for_one_that_restarts(cluster: Registries, monkeypatch: pytest.MonkeyPatch) -> None:
    await cluster.join("n2")
    await cluster.set_status("n2", NodeStatus.RESTARTING)
    monkeypatch.setattr(trio, "sleep", lambda pause_s: cluster.set_status("n2", NodeStatus.READY))
    await cluster.nodes["n1"].upkeep.hand_over_images()
    assert _map_holders(cluster) == dict.fromkeys(IMAGES, "n2")


@pytest.mark.parametrize("has_room", [True, False])
async def test_a_node_that_left_keeps_the_images_that_no_other_has(
    cluster: Registries, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, has_room: bool
) -> None:
    """The time limit ends only the waiting: copies that take longer are finished."""
    monkeypatch.setattr("runtime.registry.maintenance.HAND_OVER_TIMEOUT_S", 0.0)
    await cluster.join("n2")
    cluster.nodes["n2"].min_free = 0.0 if has_room else 1.0
    await cluster.nodes["n1"].upkeep.hand_over_images()
    assert _map_holders(cluster) == dict.fromkeys(IMAGES, "n2" if has_room else "n1")
    await cluster.proposer.propose(RemoveNode("n1"))
    data_dir = tmp_path / "data"
    data_dir.mkdir()
    (tmp_path / "n1").rename(data_dir / "registry")
    forget_cluster(data_dir, cluster.fsm.state, "n1")
    assert (data_dir / "registry/blobs" / compute_digest(b"a").removeprefix("sha256:")).exists() is not has_room


async def test_a_full_disk_keeps_only_recent_uploads(cluster: Registries, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("runtime.registry.maintenance.GRACE_PERIOD_S", 1e9)
    node = cluster.nodes["n1"]
    await node.upkeep.remove_unneeded_blobs()
    assert compute_digest(b"unused") in node.blobs
    node.min_free = 1.0
    await node.upkeep.remove_unneeded_blobs()
    assert compute_digest(b"unused") not in node.blobs
    assert compute_digest(b"a") in node.blobs
