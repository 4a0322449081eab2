"""Tests `hivemind leave`: the node's replicas are moved, and it can rejoin as a new member."""

import pytest

from runtime import labels
from tests.e2e.lab_cluster import LabCluster, LabNode
from tests.support.cluster import PEER_PORT
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab


@pytest.mark.soak
@pytest.mark.parametrize("victim", ["follower", "leader"])
def test_a_node_leaves_without_its_replicas_and_joins_again(cluster: LabCluster, victim: str) -> None:
    cluster.deploy(1, "web", 6, scratch=[{"mount_path": "/var/cache"}])
    leader = cluster.leader(1)
    number = leader if victim == "leader" else next(n for n in cluster.numbers if n != leader)
    others = [each for each in cluster.numbers if each != number]
    node = cluster.node(number)
    foreign = node.host.docker("run", "-d", "busybox:local", "sleep", "600")

    done = cluster.cli(number, "leave", "--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    assert node.wait(60) == 0
    cluster.wait_running(others[0], "web", 6, on=others)
    for other in others:
        wait_until(
            lambda other=other: _list_members(cluster, other) == others, 60, f"its end in the list of node {other}"
        )
    wait_until(lambda: node.name not in cluster.get(others[0], "/cluster")["voters"], 60, "the end of its vote")
    assert node.inspect_all() == []
    assert node.host.docker("volume", "ls", "-q", "--filter", f"label={labels.SCRATCH}") == ""
    assert node.inspect(foreign)["State"]["Running"]
    node.host.docker("rm", "-f", foreign)

    _start_joining_daemon(cluster, node, through=others[0])
    cluster.wait_ready(cluster.numbers)
    cluster.deploy(number, "news", 3)
    assert cluster.spread(others[0], "news")[number] >= 1
    (mine, *_) = node.inspect_all(app="news")
    assert mine["Config"]["Labels"][labels.NODE] == node.name
    cluster.wait_engines_agree(number, "web", 6)


def test_all_nodes_but_one_leave(cluster: LabCluster) -> None:
    """Of the last two nodes, the one that leaves is the only voter. The other one must become a voter first."""
    cluster.deploy(1, "web", 3)
    for _ in range(2):
        staying = [number for number in cluster.numbers if cluster.node(number).is_running()]
        leader = cluster.leader(staying[0])
        assert cluster.cli(leader, "leave", "--yes").returncode == 0
        assert cluster.node(leader).wait(60) == 0
        staying.remove(leader)
        for number in staying:
            cluster.wait_running(number, "web", 3, on=staying)
    (last,) = staying
    cluster.post(last, "/scale", {"name": "web", "replicas": 4})
    cluster.wait_engines_agree(last, "web", 4)
    for number in cluster.numbers:
        if number != last:
            _start_joining_daemon(cluster, cluster.node(number), through=last)
    cluster.wait_ready(cluster.numbers)


def _list_members(cluster: LabCluster, number: int) -> list[int]:
    """The numbers of the nodes in the list of node `number`."""
    return sorted(cluster.number_of(each["id"]) for each in cluster.get(number, "/nodes")["nodes"])


def _start_joining_daemon(cluster: LabCluster, node: LabNode, through: int) -> None:
    """Starts the node's daemon with the options of a joining node, even if it founded the cluster before."""
    if "--admin-password-file" in node.argv:
        at = node.argv.index("--admin-password-file")
        del node.argv[at : at + 2]
        node.argv += ["--token-file", str(cluster.data_dir / "join-token")]
    node.argv += ["--join", f"{cluster.node(through).address}:{PEER_PORT}"]
    node.start()
