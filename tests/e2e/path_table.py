"""The table of all paths that traffic takes to a replica, with what must happen on each.

There is a server on node 1 and a client on node 2 for each kind of protection. A row is a client, a path and a server.
The clients are these containers, programs on each node, and the test itself outside of the cluster.
"""

import socket
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from select import select
from threading import Thread
from typing import Any

import httpx2
import yaml
from dns.exception import DNSException
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, BytesMessage, CloseConnection, Request

from api.containers.exec_socket import STDIN, STDOUT
from hivemind.client.credentials import Basic
from runtime.network.overlay.plan import gateway
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.probing import ENGINE_RESOLVER, look_up, network_of, open_socket
from tests.e2e.reach_table import containers_by_app
from tests.support.cli import command_line
from tests.support.cluster import API_PORT
from tests.support.waiting import wait_until

KINDS = ("plain", "stack", "tenant", "policy")
"""The kinds of protection. Each is also a namespace."""
_HTTP, _OTHER_HTTP, _ECHO = 80, 81, 7000
_PUBLISHED = {kind: 18200 + 10 * number for number, kind in enumerate(KINDS)}
"""The published TCP and UDP port. One more: the same through the node's proxy. Two more: `_OTHER_HTTP`."""
EGRESS_POLICY = {
    "name": "client",
    "namespace": "policy",
    "selector": {"labels": {"app": "client"}},
    "policy_types": ["egress"],
    "egress_rules": [
        {"ports": [{"port_min": _HTTP, "port_max": 65535, "protocol": protocol} for protocol in ("TCP", "UDP")]}
    ],
}
"""Allows all ports of the table but that of DNS, which needs no rule."""
_PAGE_BYTES = 20_000
"""Pages and requests exceed a packet, so that a wrong MTU shows."""
_PADDING = "".join(f"X-{number}: {'x' * 800}\r\n" for number in range(3))
_SERVE = [
    "sh",
    "-c",
    f"mkdir -p /www && yes | head -c {_PAGE_BYTES} >/www/page && httpd -p {_OTHER_HTTP} -h /www"
    f" && exec httpd -f -p {_HTTP} -h /www",
]
_OPEN_WAIT_S, _CLOSED_WAIT_S = 4.0, 1.0
_FAILURES = (OSError, EOFError, DNSException, httpx2.TransportError)


@dataclass(frozen=True)
class Row:
    """`attempt` takes a timeout in seconds, and returns whether the server answered."""

    client: str
    path: str
    server: str
    is_open: bool
    attempt: Callable[[float], bool]

    def __str__(self) -> str:
        return f"{self.client} -> {self.path} -> {self.server}"

    def matches_expectation(self) -> bool:
        try:
            return self.attempt(_OPEN_WAIT_S if self.is_open else _CLOSED_WAIT_S) == self.is_open
        except _FAILURES:
            return not self.is_open


def wrong_rows(rows: list[Row]) -> list[Row]:
    """Tries all rows. Closed paths only wait for their timeout, so many of them are tried at a time."""
    with ThreadPoolExecutor(8) as few, ThreadPoolExecutor(64) as many:
        results = [(few if row.is_open else many).submit(row.matches_expectation) for row in rows]
        return [row for row, result in zip(rows, results, strict=True) if not result.result()]


@contextmanager
def deployed(cluster: LabCluster, folder: Path) -> Iterator[list[Row]]:
    """Deploys the servers and clients, and yields the rows of the table."""
    cluster.post(1, "/tenants", {"name": "tenant", "namespaces": ["tenant"], "isolation_level": "network_only"})
    for kind in KINDS:
        if kind == "stack":
            _deploy_stack(cluster, folder)
        else:
            _deploy_apps(cluster, kind)
    for kind in KINDS:
        for app in ("web", "client"):
            cluster.wait_running(1, f"{kind}/{app}", 1)
        _proxy_alias(cluster, kind)
    outside = {"ip_block": f"{cluster.lab.place.observer}/32"}
    rules = [
        {"from": [{"selector": {"labels": {"app": "client"}}}]},
        {"from": [outside], "ports": [{"port_min": _HTTP}, {"port_min": _ECHO, "protocol": "UDP"}]},
    ]
    policy = {"name": "web", "namespace": "policy", "selector": {"labels": {"app": "web"}}, "ingress_rules": rules}
    cluster.post(1, "/security/network-policies", policy)
    cluster.post(1, "/security/network-policies", EGRESS_POLICY)
    containers = containers_by_app(cluster)
    with echoing([network_of(cluster, containers[f"{kind}/web"]) for kind in KINDS]):
        yield [row for kind in KINDS for row in _Server(cluster, containers, kind).rows()]


def _deploy_apps(cluster: LabCluster, kind: str) -> None:
    published = _PUBLISHED[kind]
    web = {
        "command": _SERVE,
        "aliases": ["proxied"],
        "routes": [{"domain": f"{kind}.example.com", "port": _HTTP, "tls": "off"}],
        "health_check": {"http": {"path": "/page", "port": _HTTP}, "interval": "2s", "retries": 100},
        "ports": [
            {"container_port": _HTTP, "host_port": published},
            {"container_port": _OTHER_HTTP, "host_port": published + 2},
            {"container_port": _ECHO, "host_port": published, "protocol": "udp"},
        ],
    }
    for number, (name, fields) in enumerate((("web", web), ("client", {"command": ["sleep", "3600"]})), 1):
        common = {"image": "busybox:local", "stop_grace_period": "200ms", "namespace": kind}
        place = f"node.id in ({cluster.node(number).name})"
        cluster.post(1, "/deploy", {"name": name, "node_affinity": place, **common, **fields})


def _deploy_stack(cluster: LabCluster, folder: Path) -> None:
    def service(number: int, **fields: Any) -> dict[str, Any]:
        placement = {"constraints": [f"node.id == {cluster.node(number).name}"]}
        return {"image": "busybox:local", "stop_grace_period": "200ms", "deploy": {"placement": placement}, **fields}

    published = _PUBLISHED["stack"]
    web = service(
        1,
        command=_SERVE,
        networks={"default": {"aliases": ["proxied"]}},
        ports=[f"{published}:{_HTTP}", f"{published + 2}:{_OTHER_HTTP}", f"{published}:{_ECHO}/udp"],
        **{"x-hivemind": {"routes": [f"http://stack.example.com={_HTTP}"]}},
    )
    file = folder / "compose.yaml"
    file.write_text(yaml.safe_dump({"services": {"web": web, "client": service(2, command=["sleep", "3600"])}}))
    done = command_line(cluster, 1)("stack", "deploy", "stack", "-f", str(file), "--timeout", "180")
    assert done.exit_code == 0, done.output


def _proxy_alias(cluster: LabCluster, kind: str) -> None:
    """The kernel cannot keep sessions, so the proxy of each node serves the service `proxied`."""
    published = _PUBLISHED[kind] + 1
    ports = [{"port": _HTTP, "host_port": published}, {"port": _ECHO, "host_port": published, "protocol": "udp"}]
    with cluster.client(1) as client:
        change = {"session_affinity": "client-ip", "ports": ports}
        answer = client.put("/api/services/proxied", params={"namespace": kind}, json=change)
        assert answer.is_success, answer.text


class _Server:
    """The rows that lead to the server of one kind."""

    def __init__(self, cluster: LabCluster, containers: Mapping[str, dict[str, Any]], kind: str) -> None:
        self._cluster = cluster
        self._containers = containers
        self._kind = kind
        self._container = containers[f"{kind}/web"]
        self._service_addresses = {
            name: cluster.get(1, f"/services/{name}", namespace=kind)["virtual_ip"] for name in ("web", "proxied")
        }
        self._resolvers = [
            gateway(cluster.get(1, f"/nodes/{node.name}")["network"]["subnet"]) for node in cluster.nodes
        ]

    def rows(self) -> Iterator[Row]:
        for number in self._cluster.numbers:
            yield from self._from_outside(number)
            yield from self._from_node(number)
        for kind in KINDS:
            yield from self._from_container(kind)
        if self._kind != "stack":
            # Compose files have only checks by commands.
            yield Row("node 1", "health probe", self._kind, True, self._is_probed)

    def _from_outside(self, number: int) -> Iterator[Row]:
        address = self._cluster.node(number).address
        for path, attempt in self._at_node(None, address):
            is_closed = self._kind == "policy" and path == "other published TCP port"
            yield Row("outside", f"{path} of node {number}", self._kind, not is_closed, attempt)
        yield Row("outside", f"port-forward by node {number}", self._kind, True, partial(self._forwards, number))

    def _from_node(self, number: int) -> Iterator[Row]:
        node = self._cluster.node(number)
        pid = node.host.init_pid()
        assert pid is not None
        names = ((f"name at resolver {at}", self._names(pid, at)) for at in self._resolvers)
        has_containers = any(each["node_id"] == node.name for each in self._containers.values())
        for path, attempt in (*self._in_overlay(pid), *self._at_node(pid, node.address), *names):
            # A known limit, which the page on the overlay names.
            if has_containers or "IPv6" not in path:
                yield Row(f"node {number}", path, self._kind, True, attempt)

    def _from_container(self, kind: str) -> Iterator[Row]:
        pid, client = network_of(self._cluster, self._containers[f"{kind}/client"]), f"client of {kind}"
        is_own = kind == self._kind
        shares_network = is_own or (self._kind in ("plain", "policy") and kind != "tenant")
        is_permitted = is_own or self._kind != "policy"
        for path, attempt in self._in_overlay(pid):
            yield Row(client, path, self._kind, shares_network and is_permitted, attempt)
        for path, attempt in self._at_node(pid, self._cluster.node(2).address):
            yield Row(client, f"{path} of its node", self._kind, is_permitted, attempt)
        if self._kind != "policy":
            # Another node sees the address of the client's node, for which a policy would need a rule of its own.
            for path, attempt in self._at_node(pid, self._cluster.node(3).address):
                yield Row(client, f"{path} of node 3", self._kind, True, attempt)
        for at in (ENGINE_RESOLVER, self._resolvers[2]):
            yield Row(client, f"name at resolver {at}", self._kind, shares_network, self._names(pid, at))
            yield Row(client, f"name by TCP at {at}", self._kind, shares_network, self._names(pid, at, tcp=True))

    def _in_overlay(self, pid: int) -> Iterator[tuple[str, Callable[[float], bool]]]:
        addresses = {
            "address": self._container["ip_address"],
            "IPv6 address": self._container.get("ip6_address"),
            "service address": self._service_addresses["web"],
            "proxied service address": self._service_addresses["proxied"],
        }
        for path, address in addresses.items():
            if address:
                yield f"TCP at {path}", partial(_gets_page, pid, address, _HTTP)
                yield f"UDP at {path}", partial(gets_echo, pid, address, _ECHO, 100)
        yield "fragments at address", partial(gets_echo, pid, self._container["ip_address"], _ECHO, 3000)

    def _at_node(self, pid: int | None, address: str) -> Iterator[tuple[str, Callable[[float], bool]]]:
        published = _PUBLISHED[self._kind]
        yield "domain", partial(_gets_page, pid, address, 80, host=f"{self._kind}.example.com")
        for prefix, port in (("", published), ("proxied ", published + 1)):
            yield f"{prefix}published TCP port", partial(_gets_page, pid, address, port)
            yield f"{prefix}published UDP port", partial(gets_echo, pid, address, port, 100)
        yield "other published TCP port", partial(_gets_page, pid, address, published + 2)

    def _names(self, pid: int, at: str, *, tcp: bool = False) -> Callable[[float], bool]:
        address = self._service_addresses["web"] if self._kind == "stack" else self._container["ip_address"]

        def resolves(timeout_s: float) -> bool:
            return address in look_up(pid, f"web.{self._kind}", timeout_s, at=at, tcp=tcp)

        return resolves

    def _forwards(self, number: int, timeout_s: float) -> bool:
        address, received = self._cluster.node(number).address, b""
        target = f"/api/containers/{self._container['id']}/port-forward?port={_HTTP}&namespace={self._kind}"
        login = [(b"Authorization", Basic("admin", self._cluster.admin_password).header.encode())]
        websocket = WSConnection(ConnectionType.CLIENT)
        # The node checks the password first, which is slow on purpose.
        with socket.create_connection((address, API_PORT), timeout_s + 30) as client:
            client.sendall(websocket.send(Request(address, target, extra_headers=login)))
            while not _is_page(received) and (data := client.recv(65536)):
                websocket.receive_data(data)
                for event in websocket.events():
                    if isinstance(event, AcceptConnection):
                        client.sendall(websocket.send(BytesMessage(bytes([STDIN]) + _request("localhost"))))
                    elif isinstance(event, BytesMessage):
                        # The page and its header have no byte that names a channel.
                        received += event.data.replace(bytes([STDOUT]), b"")
                    elif isinstance(event, CloseConnection):
                        return _is_page(received)
        return _is_page(received)

    def _is_probed(self, timeout_s: float) -> bool:
        """Whether a probe that ends from now on passes."""

        def health() -> dict[str, Any]:
            return self._cluster.get(1, f"/health/container/{self._container['id']}", namespace=self._kind)

        before = health()["last_check"]
        wait_until(lambda: health()["last_check"] != before, 60, "the next health probe", poll_s=0.3)
        return bool(health()["consecutive_failures"] == 0)


def _request(host: str) -> bytes:
    return f"GET /page HTTP/1.0\r\nHost: {host}\r\n{_PADDING}\r\n".encode()


def _is_page(answer: bytes) -> bool:
    head, _, body = answer.partition(b"\r\n\r\n")
    return b" 200 " in head[:15] and len(body) == _PAGE_BYTES


def _gets_page(pid: int | None, address: str, port: int, timeout_s: float, host: str = "localhost") -> bool:
    with open_socket(pid, address, socket.SOCK_STREAM, timeout_s) as client:
        client.connect((address, port))
        client.sendall(_request(host))
        return _is_page(b"".join(iter(lambda: client.recv(65536), b"")))


def gets_echo(pid: int | None, address: str, port: int, size_bytes: int, timeout_s: float) -> bool:
    with open_socket(pid, address, socket.SOCK_DGRAM, timeout_s) as client:
        client.connect((address, port))
        client.send(bytes(size_bytes))
        return len(client.recv(65536)) == size_bytes


@contextmanager
def echoing(pids: list[int]) -> Iterator[None]:
    """Returns the datagrams to `_ECHO` in the networks of these processes. Busybox has no server for UDP."""
    servers = [open_socket(pid, "::", socket.SOCK_DGRAM, None) for pid in pids]
    for server in servers:
        server.bind(("::", _ECHO))
    stop, stopped = socket.socketpair()

    def echo() -> None:
        while stopped not in (ready := select([*servers, stopped], [], [])[0]):
            for server in ready:
                # While the transport changes, there may be no route to the client.
                with suppress(OSError):
                    server.sendto(*server.recvfrom(65536))

    thread = Thread(target=echo)
    thread.start()
    try:
        yield
    finally:
        stop.close()
        thread.join()
        for each in (*servers, stopped):
            each.close()
