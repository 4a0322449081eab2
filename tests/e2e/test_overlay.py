"""Tests the overlay network: cross-node connections and DNS, self-repair, and encryption."""

import socket
import sys
from pathlib import Path
from typing import Any

import pytest

from runtime.network.overlay.kernel_state import ROUTE_PROTOCOL
from runtime.network.overlay.plan import BRIDGE, VXLAN, WIREGUARD
from tests.e2e.lab_cluster import NOT_YET, LabCluster, LabNode
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

_ROOT = Path(__file__).resolve().parents[2]

Containers = list[dict[str, Any]]


def test_containers_reach_each_other_by_name_and_damage_is_repaired(cluster: LabCluster) -> None:
    _wait_connected(cluster)
    web = cluster.deploy(1, "web", 3, service="shop.local", ports=[{"container_port": 80}])
    assert len({each["node_id"] for each in web}) == 3
    for each in web:
        subnet = cluster.get(2, f"/nodes/{each['node_id']}")["network"]["subnet"]
        assert each["ip_address"].startswith(subnet.removesuffix("0/24"))
    wait_until(lambda: _all_reach_all(cluster, web), 60, "every container reached from every other by name")
    wait_until(lambda: all(map(_uses_direct_routes, map(cluster.node, cluster.numbers))), 60, "no tunnel on one LAN")
    for each in web:
        _wait_resolved(cluster, web[0], each["engine_id"][:12], {each["ip_address"]})
    addresses = {each["ip_address"] for each in web}
    _wait_resolved(cluster, web[0], "shop.local", addresses)

    first, third = cluster.node(1), cluster.node(3)
    on_third = next(each for each in web if each["node_id"] == third.name)
    assert third.sigterm() == 0
    # While its daemon restarts, another node's resolver answers.
    wait_until(lambda: _resolve(cluster, on_third, "shop.local"), 60, "an answer of another node's resolver")
    first.host.exec("ip", "link", "del", VXLAN)
    first.host.exec("ip", "link", "del", BRIDGE)
    cluster.node(2).host.exec("sh", "-c", "ip route flush proto 72; nft flush ruleset")
    third.host.exec("ip", "link", "set", VXLAN, "down")
    third.start()
    wait_until(lambda: _all_reach_all(cluster, web), 120, "a repaired overlay")
    cluster.wait_ready(cluster.numbers)
    _wait_connected(cluster)


def test_containers_resolve_names_of_the_local_network_as_their_host_does(cluster: LabCluster) -> None:
    """Also if the first resolver refuses. And with `ndots` in resolv.conf: then Docker's resolver forwards names
    without a dot only if the container has options of its own."""
    _wait_connected(cluster)
    host = cluster.node(1).host
    resolv_conf = host.folder / "resolv.conf"
    before = resolv_conf.read_text()
    resolvers = host.popen([sys.executable, "-c", _LOCAL_RESOLVERS], {"PYTHONPATH": str(_ROOT)})
    try:
        resolv_conf.write_text("search corp.local\noptions ndots:1\nnameserver 127.0.53.10\nnameserver 127.0.53.11\n")
        web = cluster.deploy(1, "web", 3, service="shop.local", ports=[{"container_port": 80}])
        container = next(each for each in web if each["node_id"] == cluster.node(1).name)
        addresses = {each["ip_address"] for each in web}
        for name in ("dc1.corp.local", "dc1"):
            _wait_resolved(cluster, container, name, {"192.0.2.1"})
        for name in ("shop.local", "web", "shop"):
            _wait_resolved(cluster, container, name, addresses)
        wait_until(
            lambda: "PING dc1 (192.0.2.1)" in _exec_in_container(cluster, container, "ping -c1 -W1 dc1"),
            60,
            "dc1 for ping",
        )
    finally:
        resolv_conf.write_text(before)
        resolvers.kill()


def test_encrypted_packets_are_not_readable_and_the_tunnel_is_restored(cluster: LabCluster) -> None:
    _wait_connected(cluster)
    web = cluster.deploy(1, "web", 3, service="shop.local", command=["httpd", "-f", "-p", "80", "-h", "/etc"])
    wait_until(lambda: _all_reach_all(cluster, web), 60, "every container reached from every other by name")
    assert _is_readable_on_the_wire(cluster, web), "without encryption the test can read packets"
    assert cluster.cli(2, "overlay", "encrypt", "wireguard").returncode == 0
    wait_until(lambda: _is_encrypted(cluster), 60, "a tunnel of WireGuard on every node", errors=NOT_YET)
    wait_until(lambda: _all_reach_all(cluster, web), 60, "every container reached through it")
    assert not _is_readable_on_the_wire(cluster, web)

    cluster.node(1).host.exec("ip", "link", "del", WIREGUARD)
    cluster.node(2).host.exec("sh", "-c", "kill -9 $(pidof wireguard-go)")
    wait_until(lambda: _is_encrypted(cluster) and _all_reach_all(cluster, web), 60, "the tunnels again", errors=NOT_YET)
    assert cluster.cli(3, "overlay", "encrypt", "off").returncode == 0
    wait_until(
        lambda: (
            not _count_nodes_with_interface(cluster, WIREGUARD) and _count_nodes_with_interface(cluster, VXLAN) == 3
        ),
        60,
        "plain tunnels again",
    )


def _uses_direct_routes(node: LabNode) -> bool:
    """Whether the node has direct routes to both other nodes."""
    routes = node.host.exec("ip", "route", "show", "proto", str(ROUTE_PROTOCOL)).splitlines()
    return sum("/24 via " in route and " dev eth0" in route for route in routes) == 2


def _count_nodes_with_interface(cluster: LabCluster, name: str) -> int:
    """The number of nodes that have the interface `name`."""
    return sum(f" {name}: " in cluster.node(number).host.exec("ip", "-o", "link") for number in cluster.numbers)


def _is_encrypted(cluster: LabCluster) -> bool:
    overlay = cluster.get(1, "/overlay")
    if overlay["encryption"] != "wireguard" or {each["overlay_status"] for each in overlay["nodes"]} != {"connected"}:
        return False
    return (_count_nodes_with_interface(cluster, WIREGUARD), _count_nodes_with_interface(cluster, VXLAN)) == (3, 0)


_LOCAL_RESOLVERS = """
import trio
from tests.runtime.network.dns.upstreams import FakeResolver

async def main():
    async with trio.open_nursery() as nursery:
        await nursery.start(FakeResolver(behavior="REFUSED").run, "127.0.53.10", 53)
        await nursery.start(FakeResolver({"dc1.corp.local": "192.0.2.1"}).run, "127.0.53.11", 53)

trio.run(main)
"""

_MARK, _END = "for-your-eyes-only", "all-was-sent"
_SNIFFER = f"""
import socket, sys
raw = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.ntohs(3))
raw.bind(("eth0", 0))
print("ready", flush=True)
while {_END.encode()!r} not in (packet := raw.recv(65536)):
    if {_MARK.encode()!r} in packet:
        sys.exit(0)
sys.exit(3)
"""
"""Exits with status 0 when it sees the mark, and with 3 if it sees the end first."""


def _is_readable_on_the_wire(cluster: LabCluster, containers: Containers) -> bool:
    """Whether a request to a container of another node is readable on the network between the nodes."""
    client, server = containers[0], containers[1]
    host = cluster.node(cluster.number_of(client["node_id"])).host
    log = host.folder / "log" / "sniffer.log"
    log.unlink(missing_ok=True)
    sniffer = host.popen([sys.executable, "-c", _SNIFFER], log=log)
    wait_until(lambda: log.exists() and "ready" in log.read_text(), 60, "the sniffer")
    answer = _exec_in_container(
        cluster,
        client,
        f"echo 'GET /{_MARK}' | nc -w 2 {server['ip_address']} 80; wget -qO- http://{server['ip_address']}/hostname",
    )
    assert server["engine_id"][:12] in answer
    with socket.socket(type=socket.SOCK_DGRAM) as observer:

        def has_ended() -> bool:
            observer.sendto(_END.encode(), (host.address, 9))
            return sniffer.poll() is not None

        wait_until(has_ended, 60, "the end of the sniffer")
    return sniffer.wait() == 0


def _wait_connected(cluster: LabCluster) -> None:
    def statuses() -> set[str]:
        return {each["overlay_status"] for each in cluster.get(1, "/overlay")["nodes"]}

    wait_until(lambda: statuses() == {"connected"}, 60, "a connected overlay", errors=NOT_YET)


def _exec_in_container(cluster: LabCluster, container: dict[str, Any], command: str) -> str:
    node = cluster.node(cluster.number_of(container["node_id"]))
    return node.host.docker("exec", container["engine_id"], "sh", "-c", command, check=False)


def _all_reach_all(cluster: LabCluster, containers: Containers) -> bool:
    names = " ".join(each["id"] for each in containers)
    ask = f"for name in {names}; do ping -c1 -W1 $name >/dev/null || exit 1; done; echo reached"
    return all("reached" in _exec_in_container(cluster, each, ask) for each in containers)


def _wait_resolved(cluster: LabCluster, container: dict[str, Any], name: str, addresses: set[str]) -> None:
    wait_until(lambda: _resolve(cluster, container, name) == addresses, 60, f"the addresses of {name}")


def _resolve(cluster: LabCluster, container: dict[str, Any], name: str) -> set[str]:
    """The addresses to which a container resolves a name."""
    lines = _exec_in_container(cluster, container, f"nslookup {name}").splitlines()
    return {line.split()[1] for line in lines if line.startswith("Address: ") and ":53" not in line}
