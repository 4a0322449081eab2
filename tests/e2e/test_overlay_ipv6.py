"""Tests IPv6 for containers: DNS, cross-node connections, policies and encryption.

This test takes long, and has the marker `soak`.
"""

import ipaddress
from collections.abc import Iterator
from typing import Any

import pytest

from tests.e2e.clusters import Clusters
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.e2e.test_load_balancing import POLICIES
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]

_HTTPD = ["httpd", "-f", "-p", "80", "-h", "/etc"]


@pytest.fixture(autouse=True)
def _own_cluster(clusters: Clusters) -> Iterator[None]:
    """An overlay cannot give up a range, so other tests get another cluster."""
    clusters.stop()
    yield
    clusters.stop()


def test_an_ipv6_range_connects_all_containers(cluster: LabCluster) -> None:
    assert cluster.cli(1, "overlay", "extend", "fd12:3456:789a::/48").returncode == 0
    off = "its containers have no IPv6: net.ipv6.conf.all.disable_ipv6 is 1"
    wait_until(lambda: _read_overlay_statuses(cluster) == {("degraded", off)}, 60, "the reason", errors=NOT_YET)
    for number in cluster.numbers:
        settings = [f"net.ipv6.conf.{which}.disable_ipv6=0" for which in ("all", "default")]
        cluster.node(number).host.exec("sysctl", "-qw", *settings)
    wait_until(lambda: _read_overlay_statuses(cluster) == {("connected", "")}, 60, "IPv6 on every node", errors=NOT_YET)

    web = cluster.deploy(1, "web", 3, service="shop.local", command=_HTTPD, labels={"role": "server"})
    foe = cluster.deploy(1, "foe", 3, labels={"role": "foe"})
    for each in web:
        subnet = cluster.get(2, f"/nodes/{each['node_id']}")["network"]["subnet6"]
        assert ipaddress.ip_address(each["ip6_address"]) in ipaddress.ip_network(subnet)
    addresses = {each["ip6_address"] for each in web}
    wait_until(
        lambda: _resolve_addresses(cluster, foe[0], "shop.local") >= addresses, 20, "the IPv6 addresses of the name"
    )
    wait_until(
        lambda: _count_reachable_pairs(cluster, [*web, *foe], web) == 18, 30, "each server reached by each container"
    )

    assert _reach_on_link(cluster, foe, web) == 3

    rule = {"ports": [{"port_min": 80}], "from": [{"selector": {"labels": {"role": "server"}}}]}
    policy = {"name": "friends", "selector": {"labels": {"role": "server"}}, "ingress_rules": [rule]}
    cluster.post(2, POLICIES, policy)
    wait_until(
        lambda: (_count_reachable_pairs(cluster, web, web), _count_reachable_pairs(cluster, foe, web)) == (9, 0),
        30,
        "only friends",
    )
    assert _reach_on_link(cluster, foe, web) == 0

    assert cluster.cli(2, "overlay", "encrypt", "wireguard").returncode == 0
    wait_until(
        lambda: _read_overlay_statuses(cluster) == {("connected", "")}, 60, "an encrypted overlay", errors=NOT_YET
    )
    wait_until(
        lambda: (_count_reachable_pairs(cluster, web, web), _count_reachable_pairs(cluster, foe, web)) == (9, 0),
        30,
        "only friends through the tunnel",
    )
    cluster.delete(1, f"{POLICIES}/friends")

    db = cluster.deploy(1, "db", 3, namespace="shop", networks=["back"], command=_HTTPD)
    wait_until(
        lambda: (_count_reachable_pairs(cluster, db, db), _count_reachable_pairs(cluster, foe, db)) == (9, 0),
        30,
        "only the network",
    )
    assert _reach_on_link(cluster, foe, db) == 0
    assert not any(node.get("conditions") for node in cluster.get(1, "/nodes")["nodes"])


def _reach_on_link(cluster: LabCluster, clients: list[dict[str, Any]], servers: list[dict[str, Any]]) -> int:
    """The number of pairs on one node for which a request to the server's link-local address succeeds."""
    pairs = [(client, server) for client in clients for server in servers if client["node_id"] == server["node_id"]]
    assert pairs
    reached = 0
    for client, server in pairs:
        address = _exec_in_container(cluster, server, "ip -6 address show dev eth0 | grep -o 'fe80[0-9a-f:]*'").strip()
        assert address
        reached += _count_reachable_pairs(cluster, [client], [{"ip6_address": f"{address}%eth0"}])
    return reached


def _read_overlay_statuses(cluster: LabCluster) -> set[tuple[str, str]]:
    return {(each["overlay_status"], each["overlay_message"]) for each in cluster.get(1, "/overlay")["nodes"]}


def _exec_in_container(cluster: LabCluster, container: dict[str, Any], command: str) -> str:
    host = cluster.node(cluster.number_of(container["node_id"])).host
    return host.docker("exec", container["engine_id"], "sh", "-c", command, check=False)


def _resolve_addresses(cluster: LabCluster, container: dict[str, Any], name: str) -> set[str]:
    lines = _exec_in_container(cluster, container, f"nslookup -type=AAAA {name}").splitlines()
    return {line.split()[1] for line in lines if line.startswith("Address: ")}


def _count_reachable_pairs(cluster: LabCluster, clients: list[dict[str, Any]], servers: list[dict[str, Any]]) -> int:
    """The number of client and server pairs for which an HTTP request over IPv6 succeeds."""
    ask = r"(printf 'GET /hostname HTTP/1.0\r\n\r\n' | nc -w 2 %s 80 | grep -q '200 OK' && echo reached) &"
    script = " ".join(ask % server["ip6_address"] for server in servers) + " wait"
    return sum(_exec_in_container(cluster, client, script).split().count("reached") for client in clients)
