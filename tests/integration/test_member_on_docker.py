"""A member of a namespace gets neither the files nor the local servers of a node with a real engine."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest

from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker
PASSWORD = "four plain words here"


@pytest.fixture
def member(docker_host: str, tmp_path: Path) -> Iterator[httpx2.Client]:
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


def test_a_member_gets_no_files_and_no_local_servers(member: httpx2.Client, tmp_path: Path) -> None:
    folder = tmp_path / "node"
    folder.mkdir()
    _, top, rest = str(folder).split("/", 2)
    bind = {"type": "network", "filesystem": "none", "server": top, "path": f"/{rest}", "mount_options": "bind"}
    volume = member.post("/volumes/create", json={"name": "v", **bind})
    job = {"name": "j", "image": BUSYBOX_IMAGE, "command": ["sh", "-c", "echo > /v/written"], "backoff_limit": 0}
    assert member.post("/jobs", json={**job, "volumes": [{"name": "v", "mount_path": "/v"}]}).status_code == 201
    wait_until(lambda: "succeeded" in member.get("/jobs/j/runs?fields=status").text, 120, "the job has run")

    with socket.create_server(("127.0.0.1", 0)) as server:
        endpoints = [{"ip_address": "127.0.0.1", "port": server.getsockname()[1]}]
        service = member.post("/services", json={"name": "s", "ports": [{"port": 80}], "endpoints": endpoints})
    assert (volume.status_code, list(folder.iterdir()), service.status_code) == (403, [], 403)
