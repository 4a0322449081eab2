"""Tests client address preservation on `host` mode ports, and published ports over IPv6, from another machine."""

import socket
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reached import STALL
from tests.lab.host_network import HostNetwork
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]

_SERVER = """
mkdir -p /www/cgi-bin
printf '#!/bin/sh\\necho; echo $VERSION $REMOTE_ADDR\\n' > /www/cgi-bin/who
chmod +x /www/cgi-bin/who
exec httpd -f -p 0.0.0.0:80 -h /www
"""
_REQUEST = b"GET /cgi-bin/who HTTP/1.0\r\n\r\n"
_CLIENT = f"""
import socket, sys
with socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=5) as client:
    client.sendall({_REQUEST!r})
    print(client.makefile().read().split()[-2])
"""
OWN, USUAL, IPV4_ONLY, ONE_ADDRESS, RANGE = 8080, 8081, 8082, 8083, range(9000, 9040)


@pytest.fixture
def two(tmp_path: Path) -> Iterator[LabCluster]:
    with Lab(2, network=HostNetwork(forwards=False, ipv6=True)) as lab, LabCluster(lab, data_dir=tmp_path) as cluster:
        yield cluster


def _read_reply(address: str, port: int) -> list[str]:
    """The version of the replica that answers, and the client's address as the replica sees it."""
    with socket.create_connection((address, port), timeout=5) as client:
        client.sendall(_REQUEST)
        return b"".join(iter(lambda: client.recv(4096), b"")).decode().split()[-2:]


def _ask_over_ipv6(cluster: LabCluster, number: int, port: int) -> str:
    """The version that node `number` answers to the other host; "" if it does not."""
    argv = [sys.executable, "-c", _CLIENT, cluster.lab.switch.address6(number), str(port)]
    return cluster.lab.host(3 - number).exec(*argv, check=False).strip()


def _make_body(version: str, address: str) -> dict[str, Any]:
    ports = [
        {"container_port": 80, "host_port": OWN, "mode": "host"},
        {"container_port": 80, "host_port": USUAL},
        {"container_port": 80, "host_port": IPV4_ONLY, "host_address": "0.0.0.0"},
        {"container_port": 80, "host_port": ONE_ADDRESS, "host_address": address},
        *({"container_port": 80 + i, "host_port": port, "mode": "host"} for i, port in enumerate(RANGE)),
    ]
    return {
        "command": ["sh", "-c", _SERVER],
        "env": {"VERSION": version},
        "ports": ports,
        "stop_grace_period": "200ms",
        "drain_timeout": STALL,
        "health_check": {"tcp": {"port": 80}, "interval": "1s"},
    }


def test_client_addresses_are_preserved_during_an_update_and_ports_respond_over_ipv6(two: LabCluster) -> None:
    client, first = two.lab.place.observer, two.node(1).address
    (replica,) = two.deploy(1, "web", 1, **_make_body("one", first))
    near = two.number_of(replica["node_id"])
    far = 3 - near
    here, there = two.node(near).address, two.node(far).address
    for port in (OWN, RANGE[0]):
        wait_until(lambda: _read_reply(here, port) == ["one", client], 60, f"the client at {port}", errors=(OSError,))  # noqa: B023
    assert wait_until(lambda: _read_reply(there, USUAL), 60, "the usual port", errors=(OSError,))[1] != client
    for port in (OWN, RANGE[0]):
        with pytest.raises(ConnectionRefusedError):
            _read_reply(there, port)

    assert (
        {_read_reply(address, IPV4_ONLY)[0] for address in (here, there)}
        == {_read_reply(first, ONE_ADDRESS)[0]}
        == {"one"}
    )
    ports = (OWN, RANGE[0], USUAL, IPV4_ONLY, ONE_ADDRESS)
    answering = {(number, port) for number in (near, far) for port in ports if _ask_over_ipv6(two, number, port)}
    assert answering == {(near, OWN), (near, RANGE[0]), (near, USUAL), (far, USUAL)}

    done = threading.Event()

    def ask_until_done() -> set[tuple[str, ...]]:
        return {tuple(_read_reply(here, OWN)) for _ in iter(lambda: done.wait(0.02), True)}

    with ThreadPoolExecutor() as pool, two.client(far) as api:
        # Only the daemon supports this strategy, and would hide the client.
        api.put("/api/services/web", json={"load_balancing_strategy": "least-connections"}).raise_for_status()
        asking = pool.submit(ask_until_done)
        try:
            change = {"name": "web", "image": "busybox:local", **_make_body("two", first)}
            api.put("/api/apps/web", json=change).raise_for_status()
            wait_until(lambda: replica["id"] not in {each["id"] for each in two.containers(1, "web")}, 90, "its end")
        finally:
            done.set()
        assert asking.result() == {("one", client), ("two", client)}
