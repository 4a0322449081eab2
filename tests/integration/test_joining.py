"""Tests joining a cluster as a real process: exit status, a signal while waiting, and IPv4 and IPv6 addresses."""

import random
import re
import secrets
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import httpx2
import pytest

from tests.support.addresses import free_addresses
from tests.support.cluster import API_PORT, PEER_PORT, PROGRAM, Cluster, Node
from tests.support.waiting import wait_until

STARTUP_S = 60.0


@pytest.fixture(scope="module")
def seed_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster of one node, which the other daemons try to join."""
    with Cluster(data_dir=tmp_path_factory.mktemp("member"), nodes=1) as cluster:
        yield cluster


@pytest.fixture
def joining_nodes() -> Iterator[list[Node]]:
    """The daemons that a test starts, which are stopped at its end."""
    started: list[Node] = []
    yield started
    for node in started:
        node.close()


def make_joining_node(cluster: Cluster, folder: Path, started: list[Node], *options: str) -> Node:
    """A daemon with its own address that is not a member, and not started yet."""
    address = free_addresses(1, (API_PORT, PEER_PORT))[0]
    argv = [*PROGRAM, "daemon", "--runtime", "process", "--rate-limit", "off", *options]
    node = Node(9, f"new-{secrets.token_hex(3)}", address, folder, argv)
    started.append(node)
    return node


def get_seed_address(cluster: Cluster) -> str:
    return f"{cluster.node(1).address}:{PEER_PORT}"


def start_and_expect_refusal(node: Node) -> str:
    """Starts a daemon that must exit with status 1, and returns the last line of its log."""
    node.start()
    assert node.wait(STARTUP_S) == 1, node.log_tail()
    last: str = node.log_tail(1)
    assert last.startswith("hivemind: "), node.log_tail()
    assert "Traceback" not in node.log.read_text()
    return last


def wait_for_log_line(node: Node, pattern: str) -> str:
    """Waits for a line of a daemon's log that matches `pattern`, and returns it."""

    def find() -> str | None:
        lines = node.log.read_text().splitlines() if node.log.exists() else []
        return next((line for line in lines if re.search(pattern, line)), None)

    return wait_until(find, STARTUP_S, f"{pattern!r} in the log of {node.name}")  # type: ignore[return-value]


def test_a_refused_node_exits_with_the_reason(seed_cluster: Cluster, tmp_path: Path, joining_nodes: list[Node]) -> None:
    token = seed_cluster.join_token().rpartition(".")[0] + f".{secrets.token_hex(20)}"
    node = make_joining_node(
        seed_cluster, tmp_path, joining_nodes, "--join", get_seed_address(seed_cluster), "--token", token
    )
    assert "the join token's secret is wrong" in start_and_expect_refusal(node)


def test_stopping_while_it_waits_for_a_seed_is_clean(
    seed_cluster: Cluster, tmp_path: Path, joining_nodes: list[Node]
) -> None:
    unused = free_addresses(1, (PEER_PORT,))[0]
    node = make_joining_node(
        seed_cluster, tmp_path, joining_nodes, "--join", unused, "--token", seed_cluster.join_token()
    )
    node.start()
    wait_for_log_line(node, "join_retry")
    assert node.sigterm() == 0


def test_a_node_can_listen_on_all_addresses_of_both_families(
    seed_cluster: Cluster, tmp_path: Path, joining_nodes: list[Node]
) -> None:
    """Uses ``--bind ::`` with other ports than the default ones, which other nodes on this machine use."""
    api_port, peer_port = free_ports(2)
    ports = ("--api-port", str(api_port), "--peer-port", str(peer_port))
    node = make_joining_node(
        seed_cluster,
        tmp_path,
        joining_nodes,
        "--join",
        get_seed_address(seed_cluster),
        "--token",
        seed_cluster.join_token(),
        *ports,
    )
    node.argv[node.argv.index("--bind") + 1] = "::"
    node.start()
    wait_until(lambda: node.name in seed_cluster.ready_nodes(1), 60, f"it is ready: {node.log_tail()}")
    for host in ("127.0.0.1", "[::1]"):
        assert httpx2.get(f"http://{host}:{api_port}/api/health", trust_env=False).status_code == 200


def free_ports(count: int) -> list[int]:
    """Ports that are free on all addresses, below the range of ephemeral ports."""
    first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    found: list[int] = []
    for port in random.sample(range(10_000, first), first - 10_000):
        with socket.socket(socket.AF_INET6) as everywhere, suppress(OSError):
            everywhere.bind(("::", port))
            found.append(port)
        if len(found) == count:
            return found
    raise OSError("no port is free")
