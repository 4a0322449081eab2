"""Tests the registries of three nodes with a real engine: push, remote pull, lost copies and garbage collection."""

import secrets
from pathlib import Path

import pytest
import trio

from consensus.model.node import NodeStatus
from consensus.replica.state_machine import StateMachine
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import EngineError, ImagePullFailed
from runtime.registry.blob_store import GRACE_PERIOD_S
from runtime.registry.distribution import DistributionApi
from runtime.registry.listener import RegistryListener
from runtime.registry.maintenance_plan import LOST_NODE_GRACE_S, REPLACED_RETENTION_S
from runtime.registry.pull_source import ClusterImageSource
from runtime.registry.repository_paths import to_engine_name
from tests.runtime.registry.registries import Registries, RegistryNode
from tests.support.addresses import free_addresses
from tests.support.images import busybox_config, busybox_layer, image_archive

pytestmark = pytest.mark.docker
PORT = 4484


class EngineView:
    """What the engine of a node sees of its registry."""

    def __init__(self, registry: RegistryNode, address: str, fsm: StateMachine) -> None:
        self.door = RegistryListener(DistributionApi(registry.content), bind=address, port=PORT)
        self.source = ClusterImageSource(lambda: fsm.state, self.door, obstacle="")


async def _start(cluster: Registries, nursery: trio.Nursery) -> dict[str, EngineView]:
    addresses = free_addresses(len(cluster.nodes), (PORT,))
    outside = {}
    for (name, registry), address in zip(cluster.nodes.items(), addresses, strict=True):
        outside[name] = EngineView(registry, address, cluster.fsm)
        await cluster.join(name, address=address)
        await nursery.start(outside[name].door.run)
    return outside


async def _push_new_image(engine: DockerEngine, docker: Docker, door: RegistryListener) -> None:
    """Push a new image as web:1 of namespace shop, and remove it from the engine."""
    name, layer = to_engine_name(door.address, "shop", "web:1"), busybox_layer()
    archive = image_archive(name, layer, busybox_config(layer, env={"ID": secrets.token_hex(8)}))
    async with docker.images.import_image(archive) as documents:
        async for _ in documents:
            continue
    await engine.builds.push(name, door.login)
    await docker.images.delete(name)


async def test_images_survive_node_loss_and_are_deleted_when_unused(docker_host: str, tmp_path: Path) -> None:
    async with Docker(docker_host) as docker, trio.open_nursery() as nursery:
        engine, cluster = DockerEngine(docker), Registries(tmp_path, nursery)
        nodes = await _start(cluster, nursery)
        await _push_new_image(engine, docker, nodes["n1"].door)
        first = cluster.image("web:1").digest
        assert len(cluster.holders("web:1")) == 2
        assert "n1" in cluster.holders("web:1")

        other = next(name for name in nodes if name not in cluster.holders("web:1"))
        source = nodes[other].source.find(f"web:1@{first}", "shop")
        assert source is not None
        assert nodes[other].source.find(f"web:1@{first}", "default") is None
        pulled = await engine.ensure_image(source.name, login=source.login)
        assert (pulled.pulled, pulled.digest, cluster.nodes[other].blobs) == (True, first, set())
        remote = ClusterImageSource(lambda: cluster.fsm.state, nodes[other].door, obstacle="its engine is far away")
        with pytest.raises(ImagePullFailed, match="cannot pull web:1, which the cluster holds: its engine is far away"):
            remote.find("web:1", "shop")
        elsewhere = source.name.replace("/shop/", "/default/")
        with pytest.raises(EngineError, match=r"not found|unknown"):
            await engine.ensure_image(elsewhere, login=source.login)
        await docker.images.delete(source.name, force=True)

        # A lost holder is replaced, and a deleted file is fetched again.
        await cluster.set_status("n1", NodeStatus.LOST)
        cluster.net.unreachable.add("n1")
        cluster.later_s += LOST_NODE_GRACE_S
        await cluster.check_once()
        assert cluster.holders("web:1") == ["n2", "n3"]
        whole = cluster.nodes["n2"].blobs
        cluster.nodes["n2"].content.blobs.remove([min(whole)])
        await cluster.check_once()
        assert cluster.nodes["n2"].blobs == cluster.nodes["n3"].blobs == whole

        await _push_new_image(engine, docker, nodes["n3"].door)
        second = cluster.image("web:1").digest
        await cluster.check_once()
        assert cluster.nodes["n3"].blobs > whole
        cluster.later_s += REPLACED_RETENTION_S + GRACE_PERIOD_S
        await cluster.check_once()
        row = cluster.image("web:1")
        assert [version.digest for version in row.versions] == [second]
        await cluster.nodes["n3"].upkeep.remove_unneeded_blobs()
        assert cluster.nodes["n3"].blobs == set(row.versions[0].blobs)
        nursery.cancel_scope.cancel()
