"""Tests virtual addresses, published ports and network policies on three hosts."""

import socket
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.lab.commands import LabError
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

SERVE_HOSTNAME = ["sh", "-c", "httpd -p 80 -h /etc; exec httpd -f -p 81 -h /etc"]
PORTS = (80, 81)
POLICIES = "/security/network-policies"
REQUEST = "GET /hostname HTTP/1.0\r\n\r\n"
PUBLISHED = 8080

Cell = tuple[str, str, int]
"""The client's app, whether it is on the server's node ("same") or not ("other"), and the server's port."""


def count_external_responses(cluster: LabCluster, number: int, count: int) -> Counter[str]:
    """Sends requests to a node's published port. Counts the answers by container."""
    answered: Counter[str] = Counter()
    for _ in range(count):
        with socket.create_connection((cluster.node(number).address, PUBLISHED), timeout=10) as client:
            client.sendall(REQUEST.encode())
            answer = b"".join(iter(lambda: client.recv(4096), b""))
        answered[answer.split(b"\r\n\r\n")[-1].decode().strip()] += 1
    return answered


def count_responses_to(
    cluster: LabCluster, container: dict[str, Any], address: str, port: int, count: int = 1, *, patience_s: int = 2
) -> Counter[str]:
    """Sends requests from a container. Counts the answers by container, without those that took over `patience_s`."""
    ask = f"for i in $(seq {count}); do printf '{REQUEST}' | nc -w {patience_s} {address} {port} | tail -n1; done"
    host = cluster.node(cluster.number_of(container["node_id"])).host
    shown = ask.replace("\r", "\\r").replace("\n", "\\n")
    return Counter(host.docker("exec", container["engine_id"], "sh", "-c", shown, check=False).split())


def test_every_node_balances_evenly_and_flushed_rules_are_restored(cluster: LabCluster) -> None:
    wait_until(lambda: _read_overlay_statuses(cluster) == {"connected"}, 60, "a connected overlay")
    ports = [{"container_port": 80, "host_port": PUBLISHED}]
    web = cluster.deploy(1, "web", 6, command=SERVE_HOSTNAME, ports=ports)
    names = {each["engine_id"][:12] for each in web}
    service = cluster.get(2, "/services/web")
    even = dict.fromkeys(names, 3)

    for number in cluster.numbers:
        wait_until(lambda n=number: "published_tcp_8080" in _read_ruleset(cluster, n), 60, f"rules on node {number}")
        # A replica runs some milliseconds before its server listens.
        wait_until(
            lambda n=number: count_external_responses(cluster, n, 18) == even,
            60,
            f"even turns at node {number}",
            errors=(OSError,),
        )
    # This includes connections of the container to itself.
    virtual_ip = service["virtual_ip"]
    wait_until(
        lambda: count_responses_to(cluster, web[0], virtual_ip, 80, 18) == even, 60, "even turns at the virtual address"
    )

    with cluster.client(3) as client:
        client.put("/api/services/web", json={"load_balancing_strategy": "least-connections"}).raise_for_status()
    # The kernel does not support this strategy, so connections go through the proxy.
    wait_until(
        lambda: count_responses_to(cluster, web[0], service["virtual_ip"], 80, 12).keys() == names, 60, "proxied turns"
    )

    cluster.node(1).host.exec("nft", "flush", "ruleset")
    with cluster.client(3) as client:
        client.put("/api/services/web", json={"load_balancing_strategy": "round-robin"}).raise_for_status()
    wait_until(
        lambda: count_responses_to(cluster, web[0], service["virtual_ip"], 80, 18) == even, 60, "the rules again"
    )
    wait_until(lambda: _can_make_networks(cluster, 1), 60, "the engine's own rules again")


def test_policies_apply_to_every_pair_of_containers(cluster: LabCluster) -> None:
    wait_until(lambda: _read_overlay_statuses(cluster) == {"connected"}, 60, "a connected overlay")
    ports = [{"container_port": port} for port in PORTS]
    (server,) = cluster.deploy(1, "server", 1, command=SERVE_HOSTNAME, ports=ports, labels={"role": "server"})
    clients = {app: cluster.deploy(1, app, 3, labels={"role": app}) for app in ("friend", "foe")}
    everything = set(_cells(clients, server))
    assert {app for app, _, _ in everything} == {"friend", "foe"}
    _wait_for_reachability(cluster, clients, server, everything)

    policy: dict[str, Any] = {
        "name": "friends",
        "selector": {"labels": {"role": "server"}},
        "ingress_rules": [
            {"ports": [{"port_min": 80}], "from": [{"selector": {"labels": {"role": "friend"}}}]},
        ],
        "traffic_logging": True,
    }
    cluster.post(2, POLICIES, policy)
    _wait_for_reachability(
        cluster, clients, server, {cell for cell in everything if cell[0] == "friend" and cell[2] == 80}
    )
    node = cluster.node(cluster.number_of(server["node_id"]))
    wait_until(lambda: "policy_traffic" in node.log.read_text(), 60, "a logged connection")

    policy["ingress_rules"] = [{"ports": [{"port_min": 81}], "from": [{"ip_block": "10.244.0.0/16"}]}]
    with cluster.client(3) as client:
        client.put(f"/api{POLICIES}/friends", json=policy).raise_for_status()
    _wait_for_reachability(cluster, clients, server, {cell for cell in everything if cell[2] == 81})

    egress = {
        "name": "no-way-out",
        "selector": {"labels": {"role": "foe"}},
        "policy_types": ["egress"],
        "egress_rules": [{"to": [{"ip_block": "192.0.2.0/24"}]}],
    }
    cluster.post(3, POLICIES, egress)
    _wait_for_reachability(
        cluster, clients, server, {cell for cell in everything if cell[0] == "friend" and cell[2] == 81}
    )
    for name in ("friends", "no-way-out"):
        cluster.delete(1, f"{POLICIES}/{name}")
    _wait_for_reachability(cluster, clients, server, everything)


def _read_overlay_statuses(cluster: LabCluster) -> set[str]:
    return {each["overlay_status"] for each in cluster.get(1, "/overlay")["nodes"]}


def _can_make_networks(cluster: LabCluster, number: int) -> bool:
    """Whether the engine can create a network, for which it needs its iptables chains."""
    docker = cluster.node(number).host.docker
    created = bool(docker("network", "create", "another", check=False))
    docker("network", "rm", "another", check=False)
    return created


def _read_ruleset(cluster: LabCluster, number: int) -> str:
    return cluster.node(number).host.exec("nft", "list", "ruleset")


def _cells(clients: dict[str, list[dict[str, Any]]], server: dict[str, Any]) -> Iterator[Cell]:
    for app, containers in clients.items():
        for container in containers:
            for port in PORTS:
                yield app, _describe_locality(container, server), port


def _describe_locality(container: dict[str, Any], server: dict[str, Any]) -> str:
    return "same" if container["node_id"] == server["node_id"] else "other"


def _list_reachable_ports(
    cluster: LabCluster, app: str, container: dict[str, Any], server: dict[str, Any]
) -> Iterator[Cell]:
    """The ports at which `container` gets an answer. Tries all at once, because blocked ones run into a timeout."""
    request, address = r"GET /hostname HTTP/1.0\r\n\r\n", server["ip_address"]
    ask = f"printf '{request}' | nc -w 1 {address} $p | tail -n1 | grep -q . && echo $p"
    ports = " ".join(map(str, PORTS))
    host = cluster.node(cluster.number_of(container["node_id"])).host
    script = f"for p in {ports}; do ({ask}) & done; wait"
    for port in host.docker("exec", container["engine_id"], "sh", "-c", script).split():
        yield app, _describe_locality(container, server), int(port)


def _wait_for_reachability(
    cluster: LabCluster, clients: dict[str, list[dict[str, Any]]], server: dict[str, Any], allowed: set[Cell]
) -> None:
    """Waits until clients reach the server in exactly these cells."""

    def table() -> bool:
        with ThreadPoolExecutor() as pool:
            asked = [
                pool.submit(lambda a=app, c=container: set(_list_reachable_ports(cluster, a, c, server)))
                for app, containers in clients.items()
                for container in containers
            ]
        seen[:] = [set().union(*(each.result() for each in asked))]
        return seen == [allowed]

    seen: list[set[Cell]] = []
    try:
        wait_until(table, 90, "the table", errors=(LabError,))
    except AssertionError as error:
        found = _found_on_node(cluster, clients, server)
        raise AssertionError(f"expected {sorted(allowed)}, got {seen}\n{found}") from error


def _found_on_node(cluster: LabCluster, clients: dict[str, list[dict[str, Any]]], server: dict[str, Any]) -> str:
    """What is known about the way from the containers on the server's node to the server."""
    host = cluster.node(cluster.number_of(server["node_id"])).host
    ask = f"nc -w 5 {server['ip_address']} 80 </dev/null; echo status $?; ip addr; ip neigh"
    containers = [
        server,
        *(each for found in clients.values() for each in found if _describe_locality(each, server) == "same"),
    ]
    inside = [f"{each['id']}: {host.docker('exec', each['engine_id'], 'sh', '-c', ask)}" for each in containers]
    commands = (
        "iptables-save -c",
        "nft list ruleset",
        "bridge -d link",
        "bridge fdb",
        "ip neigh",
        "ip addr",
        "ip route",
    )
    return "\n".join([*inside, *(f"{command}:\n{host.exec(*command.split(), check=False)}" for command in commands)])
