"""Tests that each component of a daemon with Docker, the overlay and HAProxy recovers from an error."""

import httpx2
import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.support.constant_requests import Requests
from tests.support.failing_parts import PROGRAM, fail_each_component
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.haproxy]

SERVER = ["httpd", "-f", "-p", "8080", "-h", "/etc"]


def deploy_web(cluster, name, port):
    ports, routes = [{"container_port": 8080, "host_port": port}], [{"domain": f"{name}.example.com", "tls": "off"}]
    return cluster.deploy(1, name, 3, command=SERVER, ports=ports, routes=routes)


def list_runs(containers):
    return [(each["id"], each["restart_count"]) for each in containers]


def wait_reached(cluster, name, port):
    """Wait until node 2 reaches all replicas by the domain and the port, and a container there by the name."""
    node = cluster.node(2)
    replicas = cluster.containers(2, name)
    names = {each["engine_id"][:12] for each in replicas}
    for url in (f"http://{node.address}/hostname", f"http://{node.address}:{port}/hostname"):

        def is_reached(url=url):
            headers = {"host": f"{name}.example.com"}
            answers = (httpx2.get(url, headers=headers, trust_env=False, verify=False) for _ in range(9))
            return {answer.text.strip() for answer in answers} == names

        wait_until(is_reached, 60, f"all replicas at {url}", errors=NOT_YET)
    [local] = [each["id"] for each in replicas if each["node_id"] == node.name]
    fetched = cluster.cli(2, "exec", local, "--", "wget", "-qO-", f"http://{name}:8080/hostname")
    assert fetched.stdout.strip() in names, fetched.stderr


# CI has the parts that need no Docker, in tests/integration/test_failing_parts.py.
@pytest.mark.soak
def test_each_component_recovers_without_affecting_containers(lab, clusters, tmp_path):
    clusters.stop()
    with LabCluster(lab, data_dir=tmp_path, program=PROGRAM) as cluster:
        node, before = cluster.node(2), deploy_web(cluster, "old", 8081)
        wait_reached(cluster, "old", 8081)

        with Requests(f"http://{node.address}:8081/hostname") as requests:
            parts = fail_each_component(cluster, 2, node.data_dir)

        assert {"dns", "overlay", "packet-rules", "proxy"} <= set(parts)
        assert requests.problems == []
        runs = [
            [(each["id"], each["restart_count"]) for each in some] for some in (before, cluster.containers(2, "old"))
        ]
        assert runs[0] == runs[1]
        deploy_web(cluster, "new", 8082)
        wait_reached(cluster, "old", 8081)
        wait_reached(cluster, "new", 8082)
