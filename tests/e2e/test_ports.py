"""Tests service ports and address-bound ports, from containers and from outside, via kernel rules and the proxy.

A firewall drops the published ports on one node, as ufw would.
"""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reached import STALL, count_responses
from tests.e2e.test_load_balancing import count_responses_to
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

SERVE_HOSTNAME = ["sh", "-c", "httpd -p 8081 -h /etc; exec httpd -f -p 8080 -h /etc"]
PORTS = [
    {"container_port": 8080, "service_port": 80, "host_port": 8088},
    {"container_port": 8081, "service_port": 80, "service": "web-admin"},
]
HOST_PORT = 8089
"""Published at one address."""


def test_services_and_published_ports_forward_to_container_ports(cluster: LabCluster) -> None:
    wait_until(
        lambda: {each["overlay_status"] for each in cluster.get(1, "/overlay")["nodes"]} == {"connected"},
        60,
        "a connected overlay",
    )
    only = cluster.node(2).address
    ports = [*PORTS, {"container_port": 8080, "service_port": 81, "host_port": HOST_PORT, "host_address": only}]
    web = cluster.deploy(1, "web", 3, command=SERVE_HOSTNAME, ports=ports)
    unused = {"container_port": 1, "host_port": HOST_PORT, "host_address": "127.0.0.1"}
    cluster.deploy(1, "other", 1, ports=[unused], health_check={"disable": True})
    names = {each["engine_id"][:12] for each in web}
    assert len({each["node_id"] for each in web}) == 3
    services = {each["name"]: each["virtual_ip"] for each in cluster.get(3, "/services")["services"]}

    def unreached() -> Iterator[str]:
        for client in web:
            for name in ("web", "web-admin"):
                for address in (name, services[name]):
                    if count_responses_to(cluster, client, address, 80, 6).keys() != names:
                        yield f"{address}:80 from {client['node_id']}"
        for node in cluster.nodes:
            if count_responses(node.address, 8088, 6).keys() != names:
                yield f"{node.address}:8088"
            expected = names if node.address == only else set()
            if count_responses(node.address, HOST_PORT, 6).keys() != expected:
                yield f"{node.address}:{HOST_PORT}"

    def all_reached() -> bool:
        assert not list(unreached())
        return True

    firewall = ["INPUT", "-p", "tcp", "--dport", f"8088:{HOST_PORT}", "-j", "DROP"]
    cluster.node(2).host.exec("iptables", "-A", *firewall)
    for strategy in ("round-robin", "least-connections"):
        # The kernel does not support the second one, so connections go through the proxy.
        for name in ("web", "web-admin"):
            with cluster.client(3) as client:
                client.put(f"/api/services/{name}", json={"load_balancing_strategy": strategy}).raise_for_status()
        wait_until(all_reached, 120, strategy, errors=(AssertionError,))
    cluster.node(2).host.exec("iptables", "-D", *firewall)


def test_an_update_to_another_container_port_loses_no_request(cluster: LabCluster) -> None:
    def body(port: int) -> dict[str, Any]:
        return {
            "command": ["httpd", "-f", "-p", str(port), "-h", "/etc"],
            "ports": [{"container_port": port, "service_port": 80, "name": "http"}],
            "stop_grace_period": "200ms",
            "drain_timeout": STALL,
            "health_check": {"tcp": {"port": "http"}, "interval": "1s"},
        }

    (client,) = cluster.deploy(1, "client", 1)
    cluster.deploy(1, "web", 3, **body(8080))
    wait_until(lambda: count_responses_to(cluster, client, "web", 80).total() == 1, 60, "an answer")
    done = threading.Event()

    def ask() -> list[int]:
        return [
            count_responses_to(cluster, client, "web", 80, 50, patience_s=15).total() for _ in iter(done.is_set, True)
        ]

    with ThreadPoolExecutor() as pool, cluster.client(2) as api:
        asking = pool.submit(ask)
        try:
            change = {"name": "web", "image": "busybox:local", "replicas": 3, **body(9080)}
            api.put("/api/apps/web", json=change).raise_for_status()
            wait_until(lambda: _ports_of(cluster, "web") == [9080] * 3, 60, "three new replicas")
        finally:
            done.set()
        assert set(asking.result()) == {50}


def _ports_of(cluster: LabCluster, app: str) -> list[int]:
    return [port["container_port"] for each in cluster.containers(1, app) for port in each["ports"]]
