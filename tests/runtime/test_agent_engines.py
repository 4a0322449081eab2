"""Tests the node agent and published ports with real engines.

The Docker engine is at $HIVEMIND_TEST_DOCKER_HOST, which scripts/test --full sets; no other engine is ever touched.
"""

import random

import pytest
import trio

from consensus.commands import DeleteApp
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import Port
from consensus.model.health_check import HealthCheck, HttpProbe
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeFacts
from runtime import labels
from runtime.network.mesh import Mesh, MeshConfig
from tests.runtime.local_cluster import NODE
from tests.runtime.peer_net import PeerNet
from tests.runtime.place import Place, all_serving, running, spec_of_web

SERVER = 'mkdir -p /tmp/w; cd /tmp/w; hostname > index.html; exec busybox httpd -f -p "${PORT:-8000}"'
FACTS = NodeFacts(address="127.0.0.1", api_port=1, peer_port=2, feature_level=LEVEL)


@pytest.mark.slow
async def test_app_lifecycle(place: Place) -> None:
    """An app is deployed, killed from outside, adopted by a new daemon without restarts, and deleted completely."""
    async with running(place):
        await place.cluster.deploy(
            spec_of_web("sleep 1000", replicas=3, volumes=[VolumeMount(name="data", mount_path="/data")])
        )
        tasks = await place.until(all_serving(3))
        assert len(await place.engine.list_volumes(labels.make_node_ownership_labels(place.cluster_id, NODE))) == 1
        victim = tasks[0]
        assert victim.status.engine_id is not None
        await place.engine.kill(victim.status.engine_id, signal="SIGKILL")
        tasks = await place.until(
            lambda tasks: all_serving(3)(tasks) and sum(task.status.restart_count for task in tasks) == 1
        )
    before = {task.id: task.status for task in tasks}
    await place.engine.aclose()
    place.engine = place.open_engine()
    async with running(place):
        await trio.sleep(1.0)
        assert {task.id: task.status for task in place.cluster.fsm.state.tasks.values()} == before
        await place.cluster.do(DeleteApp(name="web"))
        await place.until(lambda tasks: not tasks)
        assert not await place.engine.list(labels.make_node_ownership_labels(place.cluster_id, NODE))


@pytest.mark.slow
async def test_a_command_check_runs_in_the_container(place: Place) -> None:
    async with running(place) as agent:
        check = HealthCheck(command="test -e /tmp", interval="1s", timeout="60s")
        (task_id,) = await place.cluster.deploy(spec_of_web("sleep 1000", health_check=check))
        await place.until(all_serving(1))
        report = agent.health(task_id)
        assert report is not None
        assert report.history[0].message == ""


@pytest.mark.needs("busybox")
async def test_a_port_is_probed_from_the_node(place: Place) -> None:
    check = HealthCheck(http=HttpProbe(path="/index.html", status=200), interval="1s")
    async with running(place) as agent:
        (task_id,) = await place.cluster.deploy(
            spec_of_web(SERVER, ports=[Port(container_port=8000)], health_check=check)
        )
        await place.until(all_serving(1))
        report = agent.health(task_id)
        assert report is not None
        assert report.history[0].message == ""


async def test_a_missing_program_is_reported_with_the_engines_message(place: Place) -> None:
    async with running(place):
        await place.cluster.deploy(spec_of_web("", command=["/no/such/program"]))
        (task,) = await place.until(lambda tasks: any(task.status.state.terminal for task in tasks))
        assert task.status.message


@pytest.mark.needs("busybox")
async def test_published_ports_forward_to_the_containers(place: Place) -> None:
    bind = f"127.{random.randint(1, 254)}.{random.randint(0, 254)}.1"
    port = random.randint(20000, 30000)
    async with running(place), trio.open_nursery() as nursery:
        channel = PeerNet(nursery).channel(NODE)
        mesh = Mesh(
            node_id=NODE,
            fsm=place.cluster.fsm,
            peers=channel,
            rng=random.Random(1),
            config=MeshConfig(bind_address=bind),
        )
        nursery.start_soon(mesh.run)
        await place.cluster.deploy(spec_of_web(SERVER, replicas=2, ports=[Port(container_port=8000, host_port=port)]))
        await place.until(all_serving(2))
        answer = b""
        with trio.fail_after(60):
            while b"200 OK" not in answer:
                answer = await _http_get(bind, port)
        nursery.cancel_scope.cancel()


async def _http_get(host: str, port: int) -> bytes:
    """One request; b"" if no server listens yet, because a container can run before it listens."""
    answer = b""
    try:
        async with await trio.open_tcp_stream(host, port) as stream:
            await stream.send_all(b"GET / HTTP/1.0\r\n\r\n")
            async for data in stream:
                answer += data
    except OSError, trio.BrokenResourceError:
        await trio.sleep(0.1)
    return answer
