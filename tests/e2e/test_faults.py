"""Tests temporary node outages: a stopped daemon, a frozen host and a network partition.

Their replicas are moved to other nodes. When a node returns, it must remove its copies.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

OUTAGE_S = [pytest.param(0.0, id="until-moved"), pytest.param(60.0, id="60s", marks=pytest.mark.soak)]
"""The minimal duration of the fault. It always lasts until the node is lost and its replicas run elsewhere."""


@contextmanager
def stopped_daemon(cluster: LabCluster, number: int) -> Iterator[None]:
    """Stops the daemon only. Its containers keep running, so there are two copies of each until it continues."""
    cluster.node(number).sigstop()
    yield
    assert len(cluster.node(number).inspect_all(app="web")) == 2
    cluster.node(number).sigcont()


@contextmanager
def frozen_host(cluster: LabCluster, number: int) -> Iterator[None]:
    cluster.node(number).host.pause("host")
    yield
    cluster.node(number).host.resume()


@contextmanager
def cut_off(cluster: LabCluster, number: int) -> Iterator[None]:
    cluster.lab.partition([number], [other for other in cluster.numbers if other != number])
    yield
    # The node must keep its containers, because it cannot know that they were moved: it may be the only node left. It
    # answers from its last State, and refuses writes.
    assert cluster.get(number, "/apps/web")["replicas"] == 6
    with cluster.client(number, timeout_s=30) as client:
        refused = client.post("/api/scale", json={"name": "web", "replicas": 1})
    assert (refused.status_code, refused.json()["error"]["code"]) == (503, "unavailable")
    assert int(refused.headers["Retry-After"]) > 0
    assert len(cluster.node(number).inspect_all(app="web")) == 2
    cluster.lab.unpartition()


FAULTS = {"stopped_daemon": stopped_daemon, "frozen_host": frozen_host, "cut_off": cut_off}


@pytest.mark.parametrize("away_s", OUTAGE_S)
@pytest.mark.parametrize(
    ("fault", "victim"),
    [
        pytest.param("stopped_daemon", "leader", marks=pytest.mark.soak),
        pytest.param("frozen_host", "follower", marks=pytest.mark.soak),
        ("cut_off", "follower"),
        pytest.param("cut_off", "leader", marks=pytest.mark.soak),
    ],
)
def test_moved_replicas_run_once_after_the_node_returns(
    cluster: LabCluster, fault: str, victim: str, away_s: float
) -> None:
    before = {each["id"]: each["engine_id"] for each in cluster.deploy(1, "web", 6)}
    leader = cluster.leader(1)
    away = leader if victim == "leader" else next(n for n in cluster.numbers if n != leader)
    others = [number for number in cluster.numbers if number != away]
    kept = {each["id"] for each in cluster.containers(1, "web") if each["node_id"] != cluster.node(away).name}

    since_s = time.monotonic()
    with FAULTS[fault](cluster, away):
        cluster.wait_running(others[0], "web", 6, on=others)
        cluster.wait_status(others[1], away, "lost")
        cluster.deploy(others[0], "meanwhile", 2)
        time.sleep(max(0.0, since_s + away_s - time.monotonic()))

    cluster.wait_ready(cluster.numbers)
    cluster.wait_engines_agree(away, "web", 6)
    cluster.wait_engines_agree(away, "meanwhile", 2)
    after = {each["id"]: each["engine_id"] for each in cluster.containers(away, "web")}
    assert {task_id: after[task_id] for task_id in kept} == {task_id: before[task_id] for task_id in kept}
    cluster.wait_nodes_agree("web")
    # The returned node accepts writes and gets new replicas.
    cluster.deploy(away, "news", 3)
    assert cluster.spread(others[0], "news")[away] >= 1


def test_a_node_partitioned_only_from_the_leader_keeps_working(cluster: LabCluster) -> None:
    leader = cluster.leader(1)
    cut, hub = (number for number in cluster.numbers if number != leader)
    cluster.lab.partition([leader], [cut])

    def list_links() -> list[str]:
        return [each["message"] for each in cluster.get(cut, "/alerts")["alerts"] if each["kind"] == "link-broken"]

    (message,) = wait_until(list_links, 60, "the alert about the link", poll_s=1)
    assert cluster.node(leader).name in message
    assert cluster.node(cut).name in message
    wait_until(lambda: cluster.leader(cut) == hub, 60, "the node that reaches both leads")
    cluster.deploy(cut, "web", 3)
    assert set(cluster.spread(cut, "web")) == set(cluster.numbers)
    cluster.lab.unpartition()
    wait_until(lambda: not list_links(), 60, "the end of the alert", poll_s=1)
