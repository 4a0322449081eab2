"""Tests the network settings of containers in a cluster with an overlay."""

from typing import Any

import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.e2e.reached import count_responses
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

_EDGE = 8081
_SERVE_NODE = "echo $NODE > /tmp/hostname; exec httpd -f -p 8081 -h /tmp"


def _exec_in_container(cluster: LabCluster, container: dict[str, Any], script: str) -> str:
    host = cluster.node(cluster.number_of(container["node_id"])).host
    return str(host.docker("exec", container["engine_id"], "sh", "-c", script, check=False))


def _fetch_hostname(cluster: LabCluster, container: dict[str, Any], host: str, port: int) -> str:
    """The last line of the answer to GET /hostname, requested in a container."""
    request = "printf 'GET /hostname HTTP/1.0\\r\\n\\r\\n'"
    return _exec_in_container(cluster, container, f"{request} | nc -w 2 {host} {port} | tail -n 1").strip()


def test_replicas_with_host_networking_are_reached_everywhere_and_updated(cluster: LabCluster) -> None:
    names = {cluster.node(number).name for number in cluster.numbers}
    body = {
        "command": ["sh", "-c", _SERVE_NODE],
        "network_mode": "host",
        "env_fields": {"NODE": "node", "IP": "address"},
        "ports": [{"container_port": _EDGE, "host_port": 8085}],
        "health_check": {"http": {"path": "/hostname"}, "interval": "500ms"},
    }
    edge = cluster.deploy(1, "edge", 3, **body)
    assert {each["node_id"] for each in edge} == names
    for number in cluster.numbers:
        address = cluster.node(number).address
        (replica,) = (each for each in edge if each["node_id"] == cluster.node(number).name)
        assert (replica["ip_address"], _exec_in_container(cluster, replica, "echo $IP")) == (address, address)
        wait_until(
            lambda address=address: set(count_responses(address, 8085, 6)) == names,
            60,
            f"all replicas through {address}",
        )
    wait_until(
        lambda: {each["health"]["status"] for each in cluster.containers(1, "edge")} == {"healthy"},
        60,
        "healthy replicas",
    )
    (web,) = cluster.deploy(
        2, "web", 1, command=["httpd", "-f", "-p", "80", "-h", "/etc"], ports=[{"container_port": 80}]
    )
    wait_until(
        lambda: _fetch_hostname(cluster, web, "edge", _EDGE) in names,
        60,
        "the service's name",
    )
    for each in edge:
        wait_until(
            lambda each=each: _fetch_hostname(cluster, each, "web", 80) == web["engine_id"][:12],
            60,
            f"a container reached by name from the network of {each['node_id']}",
        )

    done = cluster.cli(3, "app", "update", "edge", "--env", "NEW=1")
    assert done.returncode == 0, done.stdout + done.stderr
    edge = cluster.wait_running(1, "edge", 3)
    assert {each["node_id"] for each in edge} == names


def test_names_resolve_with_custom_resolver_settings(cluster: LabCluster) -> None:
    """As docs/reference/networking.md says."""
    (web,) = cluster.deploy(1, "web", 1, ports=[{"container_port": 80}])
    expected = {
        "searching": ({"dns_search": ["corp.example"]}, "web", True),
        "dotted": ({"dns_opt": ["ndots:2"]}, "web.default", True),
        "undotted": ({"dns_opt": ["ndots:2"]}, "web", False),
        "foreign": ({"dns": ["192.0.2.53"]}, "web", False),
    }
    for name, (fields, asked, found) in expected.items():
        (client,) = cluster.deploy(1, name, 1, **fields)

        def resolves(client: dict[str, Any] = client, asked: str = asked) -> bool:
            return web["ip_address"] in _exec_in_container(
                cluster, client, f"timeout 2 ping -c1 -W1 {asked} 2>&1 | head -n 1"
            )

        if found:
            wait_until(resolves, 60, f"{asked} in {name}", errors=NOT_YET)
        else:
            assert not resolves(), name
