"""Tests that a namespace member can access neither a node's files nor its local servers, on a real engine."""

import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
import trio

from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker
PASSWORD = "four plain words here"


@pytest.fixture
def member_client(docker_host: str, tmp_path: Path) -> Iterator[httpx2.Client]:
    with Cluster(nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host) as cluster:
        hivemind = command_line(cluster, 1)
        for words in (
            ("role", "create", "shop", "-p", "*:*@namespace/shop"),
            ("user", "create", "sue", "--role", "shop", "--password-stdin"),
        ):
            result = hivemind(*words, stdin=PASSWORD)
            assert result.exit_code == 0, result.output
        options: dict[str, Any] = {"auth": ("sue", PASSWORD), "timeout": 60, "trust_env": False, "verify": False}
        with httpx2.Client(base_url=f"{cluster.node(1).url}/api", **options) as client:
            yield client


def test_a_member_cannot_access_node_files_or_local_servers(member_client: httpx2.Client, tmp_path: Path) -> None:
    folder = tmp_path / "node"
    folder.mkdir()
    _, top, rest = str(folder).split("/", 2)
    bind = {"type": "network", "filesystem": "none", "server": top, "path": f"/{rest}", "mount_options": "bind"}
    volume = member_client.post("/volumes/create", json={"name": "v", **bind})
    job = {"name": "j", "image": BUSYBOX_IMAGE, "command": ["sh", "-c", "echo > /v/written"], "backoff_limit": 0}
    assert member_client.post("/jobs", json={**job, "volumes": [{"name": "v", "mount_path": "/v"}]}).status_code == 201
    wait_until(lambda: "succeeded" in member_client.get("/jobs/j/runs?fields=status").text, 120, "the job has run")

    with socket.create_server(("127.0.0.1", 0)) as server:
        endpoints = [{"ip_address": "127.0.0.1", "port": server.getsockname()[1]}]
        service = member_client.post("/services", json={"name": "s", "ports": [{"port": 80}], "endpoints": endpoints})
    assert (volume.status_code, list(folder.iterdir()), service.status_code) == (403, [], 403)


def test_a_member_gets_a_sub_path_only_if_it_stays_in_the_volume(
    member_client: httpx2.Client, docker_host: str
) -> None:
    async def ask_engine() -> bool:
        async with Docker(docker_host) as docker:
            engine = DockerEngine(docker)
            await engine.info()
            return engine.sub_paths_can_escape

    is_old = trio.run(ask_engine)
    assert member_client.post("/volumes/create", json={"name": "v"}).status_code == 201
    mount = {"name": "v", "mount_path": "/v", "sub_path": "part"}
    job = {"name": "j", "image": BUSYBOX_IMAGE, "command": ["true"], "backoff_limit": 0, "volumes": [mount]}
    assert member_client.post("/jobs", json=job).status_code == 201

    def read_ended_run() -> dict[str, Any] | None:
        runs = member_client.get("/jobs/j/runs").json()["data"]["runs"]
        return next((run for run in runs if run["status"] in ("succeeded", "failed")), None)

    run = wait_until(read_ended_run, 120, "the job has ended")
    assert "upgrade the node to Docker 26" in str(run) if is_old else run["status"] == "succeeded", run
