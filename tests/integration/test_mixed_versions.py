"""Tests that each node reaches the containers, images and volumes of old and new nodes during a rolling upgrade."""

import itertools
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx2
import pytest

from consensus.log.feature_levels import OLDEST_LEVEL
from tests.support.apps import deploy, wait_running
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE
from tests.support.leaders import catch_up, wait_all_voting
from tests.support.released import LAST_LEVEL, RELEASES, released_program

pytestmark = pytest.mark.docker
_NAMES = (f"made-{number}" for number in itertools.count())


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "release",
    [
        pytest.param(RELEASES[old], marks=pytest.mark.soak if old < OLDEST_LEVEL else ())
        for old in range(4, LAST_LEVEL + 1)
    ],
)
@pytest.mark.guarantee
def test_all_nodes_interoperate_in_each_mix_of_versions(
    docker_host: str, tmp_path: Path, release: str, figure: Any
) -> None:
    program = released_program(tmp_path / "released", release)
    options = ["--lost-after", "60s", "--overlay", "off"]
    settings = {"runtime": "docker", "docker_host": docker_host, "program": program, "executed": True}
    with Cluster(data_dir=tmp_path / "cluster", options=options, **settings) as cluster:
        wait_all_voting(cluster)
        for node in cluster.nodes:
            app = {"name": f"on-{node.number}", "image": BUSYBOX_IMAGE, "resolve_image": False, "replicas": 1}
            app |= {"command": ["sh", "-c", "echo written | tee /data/row; exec sleep 3600"], "stop_signal": "SIGKILL"}
            app |= {"node_affinity": f"node.id={node.name}", "volumes": [{"name": app["name"], "mount_path": "/data"}]}
            deploy(cluster, 1, app)
            wait_running(cluster, 1, app["name"], 1)
        sent = 0
        for node in cluster.nodes:
            with keep_requesting(cluster, node.number % 3 + 1) as statuses:
                assert node.sigterm() == 0
                node.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
                node.start()
                wait_all_voting(cluster)
            assert set(statuses) == {200}
            sent += len(statuses)
            for caller, target in itertools.permutations((1, 2, 3), 2):
                use_node(cluster, caller, target)
        figure(f"{sent} requests during the upgrades, and none failed")


@contextmanager
def keep_requesting(cluster: Cluster, number: int) -> Iterator[list[int]]:
    """Write and read at a node until the end of the block, and collect the statuses."""
    statuses, done = [], threading.Event()

    def request() -> None:
        with cluster.client(number, timeout_s=60) as client:
            while not done.wait(0.05):
                statuses.append(client.post("/api/scale", json={"name": "on-1", "replicas": 1}).status_code)
                statuses.append(client.get("/api/apps/on-1").status_code)

    with ThreadPoolExecutor(1) as pool:
        requests = pool.submit(request)
        try:
            yield statuses
        finally:
            done.set()
        requests.result()


def use_node(cluster: Cluster, caller: int, target: int) -> None:
    app, node, clone = f"on-{target}", cluster.node(target).name, next(_NAMES)
    with cluster.client(caller, timeout_s=120) as client:

        def send(method: str, path: str, status: int = 200, **options: Any) -> httpx2.Response:
            response = client.request(method, f"/api{path}", **options)
            assert response.status_code == status, f"{method} {path} from node {caller}: {response.text}"
            return response

        def get(path: str) -> Any:
            return send("GET", path).json()["data"]

        (container,) = (each["id"] for each in get(f"/containers?app={app}")["containers"])
        assert "written" in get(f"/containers/{container}/logs")["logs"]
        assert cluster.cli(caller, "exec", container, "cat", "/data/row").stdout == "written\n"
        assert b"written" in send("GET", f"/containers/{container}/files?path=/data/row").content
        send("GET", f"/containers/{container}/files?path=/none", 404)
        for path in (f"/containers/{container}/stats", f"/health/container/{container}", f"/health/node/{node}"):
            get(path)
        for path in ("/history", f"/apps/{app}/requests", "/observability"):
            assert get(path)["problems"] == [], path

        assert BUSYBOX_IMAGE in str(get(f"/images?node={node}")["images"])
        assert send("POST", "/images/prune", json={"node": node, "dry_run": True}).json()["data"]["problems"] == []

        assert get(f"/volumes/{app}/usage")["files"] == 1
        archive = send("GET", f"/volumes/{app}/backup").content
        send("POST", f"/volumes/{app}/clone", 201, json={"name": clone})
        # A node of version 0.4.0 does not wait for its caller's log index.
        catch_up(cluster)
        send("PUT", f"/volumes/{clone}/restore", content=archive)
        send("POST", f"/volumes/{clone}/move", json={"node": cluster.node(caller).name})
        assert get(f"/volumes/{clone}/usage")["files"] == 1
