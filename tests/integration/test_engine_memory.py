"""Tests that a node remembers its engine and does not fall back to the process engine when Docker starts late."""

from pathlib import Path
from typing import Any

import pytest

from hivemind.node.host import stored_engine
from tests.support.apps import NOT_YET, containers, deploy
from tests.support.cluster import Cluster, Node
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker


def set_options(node: Node, **options: str | None) -> None:
    """Changes options of the daemon's command line; None removes an option."""
    for name, value in options.items():
        flag = f"--{name.replace('_', '-')}"
        if flag in node.argv:
            at = node.argv.index(flag)
            del node.argv[at : at + 2]
        if value is not None:
            node.argv += [flag, value]


def read_node_status(cluster: Cluster) -> str:
    with cluster.client(1) as client:
        return str(client.get(f"/api/nodes/{cluster.node(1).name}").json()["data"]["status"])


def summarize_containers(cluster: Cluster) -> list[tuple[Any, ...]]:
    names = ("id", "engine_id", "status", "restart_count")
    return [tuple(each[name] for name in names) for each in containers(cluster, 1, "web")]


def test_a_node_waits_for_its_engine_also_with_an_old_data_dir(
    tmp_path: Path, docker_host: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(nodes=1, data_dir=tmp_path, runtime="docker", docker_host=docker_host) as cluster:
        node = cluster.node(1)
        body = {"name": "web", "image": "busybox:local", "command": ["sleep", "3600"], "stop_grace_period": "200ms"}
        deploy(cluster, 1, {**body, "replicas": 1})
        before = summarize_containers(cluster)
        for forgotten in (False, True):
            assert node.sigterm() == 0
            if forgotten:
                stored_engine.delete_engine_file(node.data_dir)
            set_options(node, runtime="auto", docker_host=None)
            monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none.sock")
            node.start()
            wait_until(
                lambda: read_node_status(cluster) == "engine_unavailable",
                60,
                "the node waits",
                errors=(*NOT_YET, KeyError),
            )
            assert summarize_containers(cluster) == [
                (key, engine_id, "unknown", count) for key, engine_id, _, count in before
            ]
            assert not (node.data_dir / "engine").exists()
            assert node.sigterm() == 0
            set_options(node, docker_host=docker_host)
            node.start()
            cluster.wait_ready([1])
            wait_until(lambda: summarize_containers(cluster) == before, 60, "the same containers")
        # A node can change its engine only if it has no containers on the present one.
        assert node.sigterm() == 0
        set_options(node, runtime="process", docker_host=None)
        monkeypatch.setenv("DOCKER_HOST", docker_host)
        node.start()
        assert node.wait() == 1
        assert "runtime: expected 'docker', since it has 1 containers and 0 volumes of this node" in node.log_tail()
        set_options(node, runtime="docker", docker_host=docker_host)
        node.start()
        cluster.wait_ready([1])
        with cluster.client(1) as client:
            assert client.delete("/api/apps/web").status_code == 200
        wait_until(lambda: not containers(cluster, 1, "web"), 60, "the end of its container", errors=NOT_YET)
        assert node.sigterm() == 0
        set_options(node, runtime="process")
        node.start()
        cluster.wait_ready([1])
