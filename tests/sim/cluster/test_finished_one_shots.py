"""A one-shot that has completed does not run again because its node was away."""

from __future__ import annotations

import time

from tests.support.apps import containers, deploy
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until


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
