"""Tests that the cluster recovers by itself when a daemon is paused, as by SIGSTOP, and resumed later."""

import time
from typing import Any
from unittest.mock import AsyncMock

import pytest

from api.state_catch_up import StateCatchUp
from hivemind.peer import PeerConfig
from tests.support.apps import containers, delete, deploy, wait_running
from tests.support.cluster import Node
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

REPLICAS = 6
SETTLED_S = 3.0


def status_of(cluster: SimulatedCluster, asked: int, node: Node) -> str:
    with cluster.client(asked) as client:
        item: dict[str, Any] = client.get(f"/api/nodes/{node.name}").json()["data"]
        return str(item["status"])


def map_container_nodes(cluster: SimulatedCluster, asked: int, app: Sleeper) -> dict[str, str]:
    """The node of each container, by container id."""
    return {item["id"]: item["node_id"] for item in containers(cluster, asked, app.name)}


def assert_no_duplicate_replicas(cluster: SimulatedCluster, app: Sleeper) -> None:
    """Checks for some time that there is one process per replica, and that all nodes list each slot once."""
    wait_until(lambda: len(app.processes()) == REPLICAS, 30, f"{REPLICAS} processes of {app.name}")
    processes = app.processes()
    time.sleep(SETTLED_S)
    assert app.processes() == processes
    lists = [containers(cluster, node.number, app.name) for node in cluster.nodes]
    ids = [[(item["id"], item["node_id"], item["engine_id"]) for item in items] for items in lists]
    assert ids[0] == ids[1] == ids[2]
    assert len({item["name"] for item in lists[0]}) == REPLICAS


@pytest.mark.parametrize("who", ["follower", "leader"])
def test_a_paused_nodes_tasks_are_moved_and_run_once_afterwards(three: SimulatedCluster, who: str) -> None:
    chief = leader(three)
    stopped = chief if who == "leader" else followers(three)[0]
    asked = next(node for node in three.nodes if node is not stopped)
    app = Sleeper(three, f"stopped-{who}")
    deploy(three, asked.number, app.body(REPLICAS))
    assert any(item["node_id"] == stopped.name for item in containers(three, asked.number, app.name))
    kept = Sleeper(three, f"kept-{who}")
    deploy(three, asked.number, kept.body(len(three.nodes), keep_lost=True))
    places, processes = map_container_nodes(three, asked.number, kept), kept.processes()
    assert stopped.name in places.values()

    stopped.sigstop()
    try:
        wait_until(lambda: status_of(three, asked.number, stopped) == "lost", 60, "the node is lost", poll_s=1)
        wait_running(three, asked.number, app.name, REPLICAS)
        assert all(item["node_id"] != stopped.name for item in containers(three, asked.number, app.name))
        if who == "leader":
            assert leader(three, [node.number for node in three.nodes if node is not stopped]) is not stopped
        assert map_container_nodes(three, asked.number, kept) == places, "what must not run twice waits for its node"
    finally:
        stopped.sigcont()
    wait_all_voting(three)
    assert_no_duplicate_replicas(three, app)
    assert (map_container_nodes(three, stopped.number, kept), kept.processes()) == (places, processes)
    for name in (app.name, kept.name):
        delete(three, stopped.number, name)
    wait_until(lambda: not app.processes() and not kept.processes(), 30, "the apps are gone")


def test_a_short_pause_moves_no_tasks(three: SimulatedCluster) -> None:
    stopped = followers(three)[0]
    asked = next(node for node in three.nodes if node is not stopped)
    app = Sleeper(three, "short-stop")
    deploy(three, asked.number, app.body(REPLICAS))
    processes = app.processes()
    stopped.sigstop()
    time.sleep(1.0)
    stopped.sigcont()
    wait_all_voting(three)
    assert_no_duplicate_replicas(three, app)
    assert app.processes() == processes
    delete(three, asked.number, app.name)


@pytest.mark.parametrize("waiting_for", ["index", "barrier", "proposal"])
def test_requests_that_wait_for_a_paused_leader_are_sent_to_its_successor(
    three: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, waiting_for: str
) -> None:
    """A machine without power closes no connection, so a call to it ends only by a timeout, long after the election."""
    if waiting_for == "proposal":
        monkeypatch.setattr(StateCatchUp, "catch_up_before_write", AsyncMock())
    # These would leave no time for a second round of the election.
    monkeypatch.setattr("api.state_catch_up.TIMEOUT_S", 30.0)
    monkeypatch.setattr("hivemind.cluster.view.BARRIER_TIMEOUT_S", 30.0)
    chief, asked = leader(three), followers(three)[0]
    with three.client(asked.number, timeout_s=30) as client:
        assert client.get("/api/apps", params={"consistent": "true"}).is_success
        chief.sigstop()
        began_s = time.monotonic()
        try:
            if waiting_for == "barrier":
                answer = client.get("/api/apps", params={"consistent": "true"})
            else:
                answer = client.post("/api/deploy", json=Sleeper(three, f"late-{waiting_for}").body(0))
            waited_s = time.monotonic() - began_s
        finally:
            chief.sigcont()
    wait_all_voting(three)
    assert answer.is_success, answer.text
    assert waited_s < PeerConfig().rpc_silence_s - 0.1
