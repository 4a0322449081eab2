"""Tests domain routing on three machines, where the proxies reach all replicas through the overlay."""

import re

import httpx2
import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reached import STALL
from tests.support.constant_requests import Requests
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.haproxy]

HOSTNAME = ["httpd", "-f", "-p", "8080", "-h", "/etc"]
DOMAIN = "shop.example.com"


def test_every_node_routes_requests_to_all_containers(cluster: LabCluster) -> None:
    addresses = [node.address for node in cluster.nodes]
    routes = [{"domain": domain, "tls": "off"} for domain in (DOMAIN, *addresses)]
    spec = {"command": HOSTNAME, "ports": [{"container_port": 8080}], "routes": routes, "drain_timeout": STALL}
    web = cluster.deploy(1, "web", 3, **spec)
    names = {each["engine_id"][:12] for each in web}
    assert len({each["node_id"] for each in web}) == 3

    def statuses(address: str) -> set[int]:
        return {_fetch_hostname(address).status_code for _ in range(3)}

    def all_reached() -> bool:
        return all({_fetch_hostname(address).text.strip() for _ in range(6)} == names for address in addresses)

    wait_until(all_reached, 60, "requests to all containers", errors=(httpx2.TransportError,))
    for node in cluster.nodes:
        config = node.host.exec("sh", "-c", "cat /run/hivemind/*/haproxy.cfg")
        assert not re.search(r"server web\S* unix@", config), "the overlay is shorter than a relay"

    # A rolling update, with new connections at each node.
    requests = [Requests(f"http://{address}/hostname") for address in addresses]
    with requests[0], requests[1], requests[2]:
        updated = cluster.cli(2, "app", "update", "web", "--env", "VERSION=2", timeout_s=120)
        assert updated.returncode == 0, updated.stderr
        before = {f"{name}\n" for name in names}
        wait_until(lambda: all(len(each.answers.keys() - before) == 3 for each in requests), 60, "new containers")
    assert [each.problems for each in requests] == [[], [], []]

    # The client of this test is at another address.
    admitted = [{"from": [{"ip_block": "192.0.2.0/24"}]}]
    policy = {"name": "p", "selector": {"labels": {"app": "web"}}, "ingress_rules": admitted}
    with cluster.client(1) as client:
        client.post("/api/security/network-policies", json=policy).raise_for_status()
    late = (httpx2.TransportError,)
    wait_until(lambda: all(statuses(address) == {403} for address in addresses), 60, "refused requests", errors=late)
    with cluster.client(1) as client:
        client.delete("/api/security/network-policies/p").raise_for_status()
    wait_until(lambda: all(statuses(address) == {200} for address in addresses), 60, "accepted requests", errors=late)


def _fetch_hostname(address: str) -> httpx2.Response:
    return httpx2.get(f"http://{address}/hostname", headers={"host": DOMAIN}, trust_env=False, timeout=5)
