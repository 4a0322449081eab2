"""Tests that clients that reuse their ports lose no connection when Docker cleans up after a replica."""

import random
import socket
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reached import PUBLISHED, SERVE_HOSTNAME, STALL, count_responses
from tests.support.cli import command_line
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

_PORTS = [{"container_port": 80, "host_port": PUBLISHED}]
_CLIENTS, _PORTS_PER_CLIENT = 8, 150


def test_a_replica_has_no_entries_of_closed_connections_when_it_is_stopped(cluster: LabCluster) -> None:
    # As the first process, httpd ignores SIGTERM. So the container runs on, and Docker has not deleted anything yet.
    (replica,) = cluster.deploy(1, "web", 1, command=list(SERVE_HOSTNAME), ports=_PORTS, stop_grace_period="90s")
    node = cluster.node(cluster.number_of(replica["node_id"]))

    def count_entries() -> int:
        entries = node.host.exec("cat", "/proc/net/nf_conntrack").splitlines()
        parts = ("TIME_WAIT", f" dport={PUBLISHED} ", f" src={replica['ip_address']} ")
        return sum(all(part in entry for part in parts) for entry in entries)

    wait_until(lambda: count_responses(node.address, PUBLISHED, 5) and count_entries() >= 5, 60, "closed connections")
    scaled = command_line(cluster, 1)("app", "scale", "web", "0", "--detach")
    assert scaled.exit_code == 0, scaled.output
    try:
        # The entries expire after 120 s.
        wait_until(lambda: count_entries() == 0, 60, "the deletion of the entries")
        assert node.inspect(replica["engine_id"])["State"]["Running"]
    finally:
        node.host.docker("kill", replica["engine_id"])


@pytest.mark.soak
def test_no_request_fails_in_updates_although_clients_reuse_few_ports(
    cluster: LabCluster, figure: Callable[[str], None]
) -> None:
    cluster.deploy(1, "web", 3, command=list(SERVE_HOSTNAME), ports=_PORTS, drain_timeout=STALL)
    address, stop = cluster.node(3).address, threading.Event()
    wait_until(lambda: len(count_responses(address, PUBLISHED, 3)) == 3, 60, "responses of all replicas")

    def send_requests(number: int) -> Counter[str]:
        results: Counter[str] = Counter()
        chance, first_port = random.Random(number), 20_000 + number * _PORTS_PER_CLIENT
        while not stop.wait(0.005):
            with socket.socket() as client:
                client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                client.settimeout(15)
                try:
                    client.bind(("", first_port + chance.randrange(_PORTS_PER_CLIENT)))
                    client.connect((address, PUBLISHED))
                    client.sendall(b"GET /hostname HTTP/1.0\r\n\r\n")
                    with client.makefile("rb") as response:
                        results[response.read().partition(b"\r\n")[0].decode()] += 1
                except OSError as error:
                    results[repr(error)] += 1
        return results

    with ThreadPoolExecutor(_CLIENTS) as pool:
        clients = [pool.submit(send_requests, number) for number in range(_CLIENTS)]
        try:
            for number in range(10):
                updated = command_line(cluster, 1)("app", "update", "web", "--env", f"NUMBER={number}")
                assert updated.exit_code == 0, updated.output
        finally:
            stop.set()
    results = sum((client.result() for client in clients), Counter[str]())
    assert results.keys() == {"HTTP/1.1 200 OK"}, results
    figure(f"{results.total()} requests during 10 updates, 0 failed")
