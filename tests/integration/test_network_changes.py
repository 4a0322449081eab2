"""Tests connection resets and address changes on real daemons, each in its own network namespace."""

import socket
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from hivemind.node.host.address_change import POLL_S, SETTLE_S
from tests.lab.commands import in_netns
from tests.lab.place import fresh_place
from tests.lab.switch import Switch
from tests.support.apps import containers, deploy
from tests.support.cluster import PEER_PORT, PROGRAM, Cluster, Node
from tests.support.leaders import NOT_YET, followers, leader, status, wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.needs("root", "nft")

_SHORT_TIMEOUTS = (
    "import runpy; from hivemind.node.host import address_change as module; module.POLL_S = module.SETTLE_S = 0.5;"
    " runpy.run_module('hivemind', run_name='__main__')"
)
"""The program with a short wait before it accepts a new address."""


class SwitchedCluster(Cluster):
    def __init__(self, switch: Switch, folder: Path, nodes: int, daemon: Sequence[str]) -> None:
        self.switch, self._daemon = switch, daemon
        super().__init__(data_dir=folder, addresses=[switch.address(k + 1) for k in range(nodes)], executed=True)

    def make_node(self, number: int, address: str, argv: Sequence[str]) -> Node:
        self.switch.plug(number)
        argv = [*self._daemon, *argv[len(PROGRAM) :]]
        node = super().make_node(number, address, ["nsenter", f"--net=/run/netns/{self.switch.netns(number)}", *argv])
        node.argv = [word for word in node.argv if word not in ("--bind", "--advertise", address)]
        return node

    def run_at(self, node: Node, script: str) -> str:
        return in_netns(self.switch.netns(node.number), ["sh", "-ec", script])

    def set_address(self, node: Node, address: str) -> None:
        route = f"ip route add default via {self.switch.place.gateway}"
        self.run_at(node, f"ip address flush dev eth0; ip address add {address}/24 dev eth0; {route}")
        node.move(address)


@contextmanager
def open_cluster(folder: Path, nodes: int, daemon: Sequence[str] = PROGRAM) -> Iterator[SwitchedCluster]:
    switch = Switch(fresh_place())
    try:
        switch.up()
        with SwitchedCluster(switch, folder, nodes, daemon) as cluster:
            yield cluster
    finally:
        switch.down(range(1, nodes + 1))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SwitchedCluster]:
    with open_cluster(tmp_path_factory.mktemp("network"), 3, (sys.executable, "-c", _SHORT_TIMEOUTS)) as running:
        wait_all_voting(running)
        yield running


def count_logged(node: Node, event: str) -> int:
    return node.log.read_text().count(event)


def test_resets_of_the_leaders_connections_cause_no_election(cluster: SwitchedCluster) -> None:
    first, others = leader(cluster), followers(cluster)
    term = status(cluster, first.number)["term"]

    def reset() -> None:
        before = {node: count_logged(node, "link_up") for node in others}
        cluster.run_at(first, f"ss -K -t state established '( sport = :{PEER_PORT} or dport = :{PEER_PORT} )'")
        wait_until(lambda: all(count_logged(node, "link_up") > before[node] for node in others), 30, "the redials")

    for number in range(20):
        reset()
        deploy(cluster, others[0].number, {"name": f"idle-{number}", "image": "idle", "replicas": 0}, running=False)
    assert [status(cluster, node.number)["term"] for node in cluster.nodes] == [term] * 3


def replace_address(cluster: SwitchedCluster, node: Node) -> None:
    """Check that the node rejoins at a new address, and that an app has all its replicas afterwards."""
    app = {"name": f"on-{node.number}", "image": "sleep", "command": ["sleep", "600"], "replicas": len(cluster.nodes)}
    deploy(cluster, node.number, app)
    other, starts = next(each for each in cluster.nodes if each is not node), count_logged(node, "daemon_starting")
    cluster.set_address(node, cluster.switch.address(node.number + 100))

    def has_rejoined() -> bool:
        with cluster.client(other.number) as client:
            row = client.get(f"/api/nodes/{node.name}").json()["data"]
        running = [each for each in containers(cluster, other.number, str(app["name"])) if each["status"] == "running"]
        return (row["address"], row["status"], len(running)) == (node.address, "ready", len(cluster.nodes))

    wait_until(has_rejoined, 120, "the node is ready at its new address", errors=NOT_YET, poll_s=0.5)
    deploy(cluster, node.number, app | {"name": f"after-{node.number}"})
    assert node.is_running(), "it is the same process"
    assert count_logged(node, "daemon_starting") == starts + 1


def test_a_node_rejoins_after_its_address_is_replaced(cluster: SwitchedCluster) -> None:
    replace_address(cluster, leader(cluster))


@pytest.mark.soak
def test_each_of_two_nodes_rejoins_without_telling_systemd_that_it_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "n"))
        manager.settimeout(30)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "n"))
        with open_cluster(tmp_path, 2) as cluster:
            for node in reversed(cluster.nodes):
                replace_address(cluster, node)
            notices = b""
            while notices.count(b"runs, its API") < 4:
                notices += manager.recv(1000)
            assert b"STOPPING" not in notices


@pytest.mark.soak
def test_an_absent_or_additional_address_restarts_nothing(cluster: SwitchedCluster) -> None:
    absent, doubled = followers(cluster)
    before, second = [count_logged(node, "daemon_starting") for node in cluster.nodes], cluster.switch.address(200)
    cluster.run_at(absent, "ip address flush dev eth0")
    route = f"ip route replace default via {cluster.switch.place.gateway} src {second}"
    cluster.run_at(doubled, f"ip address add {second}/24 dev eth0; {route}")
    time.sleep(SETTLE_S + 3 * POLL_S)
    wait_until(lambda: count_logged(absent, f"no longer has the address {absent.address}"), 60, "the advice")
    cluster.set_address(absent, absent.address)
    wait_all_voting(cluster)
    assert [count_logged(node, "daemon_starting") for node in cluster.nodes] == before
