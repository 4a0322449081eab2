"""Tests what a namespace may push to and read from the registry, on three nodes without engines."""

import random
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from consensus.commands import ForgetImages, RemoveImageName
from runtime.peers.errors import PeerRefusal
from runtime.registry.blob_readers import READ_SMALL, SMALL_BYTES
from runtime.registry.cluster_store import ImageRefused
from runtime.registry.digests import compute_digest
from runtime.registry.maintenance_plan import REPLACED_RETENTION_S
from runtime.registry.manifests import OCI_INDEX, OCI_MANIFEST
from tests.runtime.registry.registries import NAMES, Registries, index_of, manifest_of, part_of

DAY_S = 86400.0
CONFIG = b'{"architecture":"arm64"}'


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Registries]:
    async with trio.open_nursery() as nursery:
        cluster = Registries(tmp_path, nursery)
        for name in NAMES:
            await cluster.join(name)
        yield cluster
        nursery.cancel_scope.cancel()


async def test_a_push_over_a_slow_link_may_take_hours(cluster: Registries) -> None:
    node = cluster.nodes["n1"]
    config, first = await node.upload(CONFIG), await node.upload(b"first")
    cluster.later_s += DAY_S / 2
    await node.publish(manifest_of(config, [first, await node.upload(b"last")]), "1")
    assert cluster.image("web:1").current is not None


@pytest.mark.parametrize("name", NAMES)
async def test_a_layer_present_at_the_start_of_a_push_is_kept_until_its_end(cluster: Registries, name: str) -> None:
    """The only image with the layer may be forgotten meanwhile, wherever it is."""
    node = cluster.nodes[name]
    digest = await cluster.nodes["n1"].push("old", b"layer")
    assert await node.content.size("shop", compute_digest(b"layer")) == 5
    await cluster.proposer.propose(RemoveImageName(namespace="shop", image="old:1"))
    await cluster.proposer.propose(ForgetImages(digests={"shop/old:1": [digest]}))
    assert "shop/old:1" not in cluster.fsm.state.cluster_images
    await node.publish(manifest_of(await node.upload(CONFIG), [part_of(b"layer")]), "1")


async def test_an_untagged_manifest_is_available_to_an_index(cluster: Registries) -> None:
    """A build for each architecture pushes its image by digest, and a later one joins them, through any node."""
    node, other = cluster.nodes["n1"], cluster.nodes["n3"]
    manifest = manifest_of(await node.upload(CONFIG), [await node.upload(b"layer")])
    digest = await node.publish(manifest, None)
    assert await other.content.manifest("shop", digest) == manifest
    assert await other.content.manifest("blog", digest) is None
    assert cluster.fsm.state.find_registry_image(f"web@{digest}", "shop") is not None
    assert cluster.fsm.state.find_registry_image("web", "shop") is None, "it has no name"
    assert other.content.tags("shop", "web") == []
    cluster.later_s += DAY_S / 2
    await cluster.check_once()
    await other.publish(index_of(part_of(manifest)), "1")
    current = cluster.image("web:1").current
    assert current is not None
    assert current.architectures == ["arm64"]
    assert compute_digest(b"layer") in current.blobs
    await cluster.check_once()
    assert list(cluster.fsm.state.cluster_images) == ["shop/web:1"], "the index keeps what belongs to it"


async def test_an_unused_manifest_is_deleted_after_a_day(cluster: Registries) -> None:
    node = cluster.nodes["n1"]
    await node.publish(manifest_of(await node.upload(CONFIG)), None)
    cluster.later_s += REPLACED_RETENTION_S
    await cluster.check_once()
    assert cluster.fsm.state.cluster_images
    cluster.later_s += DAY_S
    await cluster.check_once()
    assert not cluster.fsm.state.cluster_images


async def test_an_index_gives_no_access_to_layers_of_other_namespaces(cluster: Registries) -> None:
    """Its inner manifest may have been uploaded as a blob, without a look at what it names."""
    node = cluster.nodes["n1"]
    theirs = await node.upload(b"secret", namespace="blog")
    await node.publish(manifest_of(await node.upload(CONFIG, namespace="blog"), [theirs]), "1", namespace="blog")
    inner = await node.upload(manifest_of(await node.upload(CONFIG), [theirs]), OCI_MANIFEST)
    outer = await node.upload(index_of(inner), OCI_INDEX)
    for index in (index_of(inner), index_of(outer)):
        with pytest.raises(ImageRefused, match=f"blob {theirs['digest']} was not uploaded"):
            await node.publish(index, "1")
    assert await node.content.size("shop", theirs["digest"]) is None


async def test_an_index_may_reference_blobs(cluster: Registries) -> None:
    """BuildKit before 0.21 stores its cache so."""
    node = cluster.nodes["n1"]
    parts = [
        await node.upload(b"\x1f\x8b layer", "application/vnd.oci.image.layer.v1.tar+gzip"),
        await node.upload(b'{"layers":[],"records":[]}', "application/vnd.buildkit.cacheconfig.v0"),
    ]
    digest = await node.publish(index_of(*parts), "cache")
    current = cluster.image("web:cache").current
    assert current is not None
    assert current.blobs == [digest, *(part["digest"] for part in parts)]
    assert await node.content.manifest("shop", parts[0]["digest"]) is None, "it is no manifest"


async def test_inner_manifests_are_read_once(cluster: Registries) -> None:
    """Each index of twenty names the last one twice: a million ways lead to the image."""
    node = cluster.nodes["n1"]
    part = await node.upload(manifest_of(await node.upload(CONFIG)), OCI_MANIFEST)
    for number in range(20):
        part = await node.upload(index_of(part, {**part, "platform": {"os": str(number)}}), OCI_INDEX)
    await node.publish(index_of(part), "1")
    current = cluster.image("web:1").current
    assert current is not None
    assert len(current.blobs) == 23


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize(("size", "offset"), [(0, 0), (10, 3), (SMALL_BYTES, 0), (SMALL_BYTES + 1, 5)])
async def test_small_blobs_need_no_stream_unless_their_node_is_older(
    cluster: Registries, monkeypatch: pytest.MonkeyPatch, size: int, offset: int, is_older: bool
) -> None:
    layer = random.Random(size).randbytes(size)
    await cluster.nodes["n1"].push("web", layer)
    (name,) = set(NAMES) - set(cluster.holders("web:1"))
    channel = cluster.net.channel(name)
    monkeypatch.setattr(channel, "open_stream", opened := Mock(wraps=channel.open_stream))
    if is_older:
        for holder in cluster.holders("web:1"):
            cluster.net.channel(holder).serve(READ_SMALL.name, Mock(side_effect=PeerRefusal("unknown_service", "")))
    async with cluster.nodes[name].content.open("shop", compute_digest(layer), offset) as blob:
        assert (blob.size, b"".join([piece async for piece in blob.pieces])) == (size, layer[offset:])
    assert opened.call_count == (is_older or size > SMALL_BYTES)


@pytest.mark.parametrize("which", [0, 1])
async def test_a_small_blob_is_read_from_the_remaining_holder(cluster: Registries, which: int) -> None:
    digest = await cluster.nodes["n1"].push("web", b"layer")
    holders = cluster.holders("web:1")
    (name,) = set(NAMES) - set(holders)
    cluster.nodes[holders[which]].content.blobs.remove([compute_digest(b"layer")])
    assert await cluster.nodes[name].content.size("shop", compute_digest(b"layer")) == 5
    cluster.net.unreachable.add(holders[which])
    assert compute_digest(await cluster.nodes[name].content.manifest("shop", digest)) == digest
