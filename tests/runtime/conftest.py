"""The fixture `place`: each engine in turn, as the node of a small cluster.

The Docker engine is at $HIVEMIND_TEST_DOCKER_HOST, which scripts/test --full sets; no other engine is ever touched.
"""

import os
import random
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from consensus.commands import AddNode, StartNode
from consensus.log.feature_levels import LEVEL
from consensus.model.node import NodeFacts
from runtime import labels
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import ContainerNotFound, ContainerRunning, VolumeNotFound
from runtime.engine.process.engine import ProcessEngine
from tests.runtime.local_cluster import NODE
from tests.runtime.place import Place
from tests.support.engine_api import EngineApi
from tests.support.images import BUSYBOX_IMAGE, busybox_archive

_FACTS = NodeFacts(address="127.0.0.1", api_port=1, peer_port=2, feature_level=LEVEL)


@pytest.fixture(params=["process", pytest.param("docker", marks=pytest.mark.docker)])
async def place(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Place]:
    if request.param == "docker":
        host = os.environ.get("HIVEMIND_TEST_DOCKER_HOST")
        if not host:
            pytest.fail(
                "a Docker test was selected, but HIVEMIND_TEST_DOCKER_HOST is not set (scripts/test --full sets it)"
            )
        api = EngineApi(host)
        if not api.has_image(BUSYBOX_IMAGE):
            api.load_image(busybox_archive())
        place = Place(lambda: DockerEngine(Docker(host)))
    else:
        address = f"127.{random.randint(1, 254)}.{random.randint(0, 254)}.9"
        place = Place(lambda: ProcessEngine(tmp_path / "engine", address=address))
    await place.cluster.do(AddNode(node_id=NODE, facts=_FACTS))
    await place.cluster.do(StartNode(node_id=NODE, boot_id="b", facts=_FACTS))
    yield place
    own = labels.make_node_ownership_labels(place.cluster_id, NODE)
    while containers := await place.engine.list(own):
        for container in containers:
            # The engine may still be removing it for the agent, which has just ended.
            with suppress(ContainerNotFound, ContainerRunning):
                await place.engine.remove(container.engine_id, force=True, volumes=True)
    for volume in await place.engine.list_volumes(own):
        with suppress(VolumeNotFound):
            await place.engine.remove_volume(volume.name, force=True)
    await place.engine.aclose()


@pytest.fixture
def level() -> int:
    """The cluster's feature level. Compatibility tests override it with `parametrize`."""
    return LEVEL
