"""Checks an app's network: published ports, DNS names, and connections from containers and nodes."""

import socket
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from tests.e2e.lab_cluster import LabCluster

SERVE_HOSTNAME = ("httpd", "-f", "-p", "80", "-h", "/etc")
"""A server that answers GET /hostname with the container's host name."""
PUBLISHED = 8080
STALL = "3s"
"""The `drain_timeout` of apps that must not lose a request: a busy machine can hold a node up for over a second."""
_REQUEST = "GET /hostname HTTP/1.0\r\n\r\n"
_ROUNDS = 2


def deploy_web(cluster: LabCluster, replicas: int) -> list[dict[str, Any]]:
    """Deploys the app that `failures` checks."""
    ports = [{"container_port": 80, "host_port": PUBLISHED}]
    return cluster.deploy(1, "web", replicas, command=list(SERVE_HOSTNAME), ports=ports)


def failures(cluster: LabCluster, containers: Sequence[dict[str, Any]]) -> list[str]:
    """Describes each connection that does not work."""
    return [*published(cluster, containers), *between(cluster, containers), *check_from_nodes(cluster, containers)]


def count_responses(address: str, port: int, count: int, timeout_s: float = 1.0) -> Counter[str]:
    """Sends requests from outside the cluster, each over a new connection. Counts the answers by container."""
    answered: Counter[str] = Counter()
    for _ in range(count):
        with suppress(OSError), socket.create_connection((address, port), timeout=timeout_s) as client:
            client.sendall(_REQUEST.encode())
            answer = b"".join(iter(lambda: client.recv(4096), b""))
            answered[answer.split(b"\r\n\r\n")[-1].decode().strip()] += 1
    return answered


def published(cluster: LabCluster, containers: Sequence[dict[str, Any]]) -> Iterator[str]:
    nodes = {each["engine_id"][:12]: each["node_id"] for each in containers}
    for number in cluster.numbers:
        node = cluster.node(number)
        answered = count_responses(node.address, PUBLISHED, _ROUNDS * len(nodes))
        for name in nodes.keys() - answered.keys():
            yield f"a client of {node.name}:{PUBLISHED} does not reach the container on {nodes[name]}"


def check_from_nodes(cluster: LabCluster, containers: Sequence[dict[str, Any]]) -> Iterator[str]:
    """Checks connections from programs on the nodes themselves."""
    for node in map(cluster.node, cluster.numbers):
        for server in containers:
            argv = ["busybox", "nc", "-w", "2", server["ip_address"], "80"]
            if "200 OK" not in node.host.exec(*argv, stdin=_REQUEST, check=False):
                yield f"{node.name} itself does not reach {server['ip_address']}"


def between(cluster: LabCluster, containers: Sequence[dict[str, Any]]) -> Iterator[str]:
    addresses = sorted(each["ip_address"] for each in containers)
    virtual_ip = cluster.get(1, "/services/web")["virtual_ip"]
    request = _REQUEST.replace("\r", "\\r").replace("\n", "\\n")
    for client in containers:
        host = cluster.node(cluster.number_of(client["node_id"])).host

        def run(script: str, client: dict[str, Any] = client, host: Any = host) -> str:
            return str(host.docker("exec", client["engine_id"], "sh", "-c", script, check=False))

        # Query the first resolver explicitly. Otherwise the second one would answer if this node's does not.
        first = "$(grep -m1 nameserver /etc/resolv.conf | cut -d' ' -f2)"
        output = run(f"timeout 2 nslookup web {first}")
        if not all(address in output for address in addresses):
            yield f"a container on {client['node_id']} cannot resolve the name web"
        for server in (*addresses, virtual_ip):
            if "200 OK" not in run(f"printf '{request}' | nc -w 2 {server} 80"):
                yield f"a container on {client['node_id']} does not reach {server}"
