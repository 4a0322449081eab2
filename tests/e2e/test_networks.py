"""Tests network isolation between two compose projects, on three hosts."""

from pathlib import Path
from typing import Any

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reach_table import containers_by_app, execute, wait_for_table
from tests.support.cli import command_line
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

PORT = 18096
SHOP = f"""
x-serve: &serve
  image: busybox:local
  command: [httpd, -f, -p, "80", -h, /etc]
  expose: ["80"]
  stop_grace_period: 200ms
services:
  web: {{<<: *serve, networks: [front, lb], ports: ["{PORT}:80"]}}
  api: {{<<: *serve, networks: [front, back]}}
  db: {{<<: *serve, networks: [back]}}
networks:
  front: {{}}
  back: {{internal: true}}
  lb: {{external: true}}
"""
BLOG = """
services:
  proxy: {image: busybox:local, command: [sleep, "3600"], stop_grace_period: 200ms, networks: [lb, default]}
  site:
    {image: busybox:local, command: [httpd, -f, -p, "80", -h, /etc], expose: ["80"], stop_grace_period: 200ms}
networks:
  lb: {external: true}
"""
REACHED = {
    "shop/web": {"shop/web", "shop/api", "open"},
    "shop/api": {"shop/web", "shop/api", "shop/db", "open"},
    "shop/db": {"shop/api", "shop/db", "open"},
    "shop/job": {"shop/web", "shop/api", "shop/db", "open"},
    "blog/proxy": {"shop/web", "blog/site", "open"},
    "blog/site": {"blog/site", "open"},
    "open": {"open"},
}
"""The servers that each container reaches."""


def test_containers_reach_only_peers_in_their_networks(cluster: LabCluster, tmp_path: Path) -> None:
    run = command_line(cluster, 2)
    for stack, text in (("shop", SHOP), ("blog", BLOG)):
        (tmp_path / f"{stack}.yaml").write_text(text)
        deployed = run("stack", "deploy", stack, "-f", str(tmp_path / f"{stack}.yaml"), "--timeout", "180")
        assert deployed.exit_code == 0, deployed.output
        assert "networks" not in deployed.output, "no warning"
    cluster.deploy(1, "open", 1, command=["httpd", "-f", "-p", "80", "-h", "/etc"], ports=[{"container_port": 80}])
    # As a container of `hivemind run -n shop`.
    cluster.deploy(1, "job", 1, namespace="shop")
    wait_for_table(cluster, REACHED)
    containers = containers_by_app(cluster)
    for client, container in containers.items():
        number = cluster.number_of(container["node_id"])
        elsewhere = cluster.node(number % len(cluster.nodes) + 1).address
        script = f"printf 'GET /hostname HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {elsewhere} {PORT} | head -n1"

        def answered(container: dict[str, Any] = container, script: str = script) -> bool:
            return "200 OK" in execute(cluster, container, script)

        if client == "shop/db":
            assert not answered(), f"{client} reaches addresses outside of the overlay"
        else:
            wait_until(answered, 60, f"an answer to {client} from outside of the overlay")
