"""The registries of several nodes in one process, without engines."""

import json
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import trio
from msgspec.structs import replace

from consensus.commands import AddNode, SetNodeStatus, StartNode
from consensus.model.cluster_image import ClusterImage
from consensus.model.node import NodeStatus
from consensus.replica.proposer import RaftlessTestProposer
from runtime.registry.blob_store import BlobStore
from runtime.registry.cluster_store import Content
from runtime.registry.digests import compute_digest
from runtime.registry.maintenance import RegistryMaintenance
from runtime.registry.manifests import OCI_INDEX, OCI_MANIFEST
from runtime.registry.peer_blob_server import PeerBlobServer
from tests.consensus.making import founded_machine
from tests.runtime.local_cluster import FACTS
from tests.runtime.peer_net import PeerNet

NAMES = ("n1", "n2", "n3")
Part = dict[str, Any]
"""A descriptor, as manifests contain it."""


def manifest_of(config: Part, layers: Sequence[Part] = ()) -> bytes:
    return json.dumps(
        {"schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": config, "layers": list(layers)}
    ).encode()


def index_of(*parts: Part) -> bytes:
    return json.dumps({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": list(parts)}).encode()


def part_of(data: bytes, media_type: str = OCI_MANIFEST) -> Part:
    return {"mediaType": media_type, "digest": compute_digest(data), "size": len(data)}


class RegistryNode:
    """The registry of one node, and its part of the work that keeps all images.

    `min_free`: the share of its disk that must stay free. With 1, it takes no images.
    """

    def __init__(self, name: str, folder: Path, cluster: Registries) -> None:
        self.min_free = 0.0
        self.content = Content(
            folder=folder / name,
            fsm=cluster.fsm,
            proposer=cluster.proposer,
            nodes=cluster.net.channel(name).nodes,
            now_s=cluster.now_s,
        )
        self.content.blobs = BlobStore(
            folder / name, lambda: self.min_free
        )  # Whatever the disk of this machine has left.
        PeerBlobServer(self.content).register_handlers(cluster.net.channel(name).nodes)
        self.upkeep = RegistryMaintenance(
            name, cluster.fsm, cluster.proposer, self.content, trio.lowlevel.checkpoint, now_s=cluster.now_s
        )

    @property
    def blobs(self) -> set[str]:
        return {digest for digest, _ in self.content.blobs.list_blobs()}

    async def upload(self, data: bytes, media_type: str = "x", *, namespace: str = "shop") -> Part:
        async def pieces() -> AsyncIterator[bytes]:
            yield data

        blob = await self.content.begin(namespace, "web")
        await blob.write(pieces())
        await self.content.commit(namespace, blob, compute_digest(data))
        return part_of(data, media_type)

    async def publish(self, data: bytes, tag: str | None, *, image: str = "web", namespace: str = "shop") -> str:
        return await self.content.publish(namespace, image, data, tag=tag, origin=None)

    async def push(self, image: str, layer: bytes) -> str:
        """Push an image with one layer as `image`:1 of namespace shop. Returns its digest."""
        config = await self.upload(json.dumps({"architecture": "amd64", "of": compute_digest(layer)}).encode())
        return await self.publish(manifest_of(config, [await self.upload(layer)]), "1", image=image)


class Registries:
    """The registries of nodes `n1` and so on, and their state.

    `later_s`: by how much their clock is ahead of the real one, which the files of blobs have.
    """

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.later_s = 0.0
        self.fsm = founded_machine()
        self.proposer = RaftlessTestProposer(self.fsm, now_s=self.now_s)
        self.net = PeerNet(nursery)
        self.nodes = {name: RegistryNode(name, folder, self) for name in NAMES}

    def now_s(self) -> float:
        return time.time() + self.later_s

    async def join(self, name: str, *, address: str = "") -> None:
        """Add a node that is ready. By default, `n1` is at 127.0.0.1."""
        facts = replace(FACTS, address=address or f"127.0.0.{name.removeprefix('n')}")
        await self.proposer.propose(AddNode(node_id=name, facts=facts))
        await self.proposer.propose(StartNode(node_id=name, boot_id="b", facts=facts))
        await self.set_status(name, NodeStatus.READY)

    async def set_status(self, name: str, status: NodeStatus) -> None:
        now = self.fsm.state.nodes[name].status
        await self.proposer.propose(SetNodeStatus(node_id=name, expected=now, status=status))

    async def check_once(self) -> None:
        """Let all nodes that can be reached do what is due."""
        for name, node in self.nodes.items():
            if name not in self.net.unreachable:
                await node.upkeep.check_once()

    def image(self, name: str) -> ClusterImage:
        """The row of an image of namespace shop, such as ``web:1``."""
        return self.fsm.state.cluster_images[f"shop/{name}"]

    def holders(self, name: str) -> list[str]:
        current = self.image(name).current
        assert current is not None
        return current.holders
