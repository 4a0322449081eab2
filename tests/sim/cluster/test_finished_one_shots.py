"""Tests that a completed one-shot service does not run again when its node is lost, drained or removed."""

import time

import pytest

from tests.support.apps import containers, deploy
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_a_completed_one_shot_waits_for_its_lost_node(simulate):
    runs = []

    async def migrate(process):
        runs.append(process.address)
        return 0

    cluster = simulate(programs={"migrate": migrate})
    wait_all_voting(cluster)
    body = {"name": "once", "image": "x", "command": ["migrate"], "replicas": 3, "restart": {"policy": "no"}}
    deploy(cluster, 1, body, running=False)
    wait_until(lambda: [each["status"] for each in containers(cluster, 1, "once")] == ["completed"] * 3, 30, "the ends")
    away = cluster.node(3)
    assert away.address in runs
    away.kill9()

    def count_lost():
        with cluster.client(1) as client:
            return sum(node["status"] == "lost" for node in client.get("/api/nodes").json()["data"]["nodes"])

    wait_until(count_lost, 60, "the loss of the node")
    time.sleep(5)  # simulated
    away.start()
    wait_until(lambda: not count_lost(), 60, "the return of the node")
    time.sleep(5)
    assert len(runs) == 3


def test_a_completed_one_shot_outlives_the_drain_and_the_removal_of_its_node(simulate):
    runs = []

    async def migrate(process):
        runs.append(process.address)
        return 0

    cluster = simulate(programs={"migrate": migrate})
    wait_all_voting(cluster)
    body = {"name": "once", "image": "x", "command": ["migrate"], "replicas": 3, "restart": {"policy": "no"}}
    deploy(cluster, 1, body, running=False)

    def list_states():
        return [each["status"] for each in containers(cluster, 1, "once")]

    wait_until(lambda: list_states() == ["completed"] * 3, 30, "the ends")
    assert cluster.node(3).address in runs
    with cluster.client(3) as client:
        nodes = client.get("/api/nodes").json()["data"]["nodes"]
    (node_id,) = (node["id"] for node in nodes if cluster.node(3).address in node["address"])
    for command in (("drain", node_id, "--wait"), ("rm", node_id)):
        done = cluster.cli(1, "node", *command)
        assert done.returncode == 0, done.stderr
        time.sleep(5)  # simulated
        assert (len(runs), list_states()) == (3, ["completed"] * 3)
    assert [each["node_id"] for each in containers(cluster, 1, "once")].count(None) == 1
    awaited = [{"app": "once", "condition": "completed"}]
    deploy(cluster, 1, {"name": "web", "image": "hivemind/whoami", "replicas": 1, "depends_on": awaited})
    assert len(runs) == 3
    done = cluster.cli(1, "app", "start", "once")
    assert done.returncode == 0, done.stderr
    wait_until(lambda: len(runs) == 6 and list_states() == ["completed"] * 3, 30, "the runs that a user asked for")
