"""Tests recovery after all daemons are killed with SIGKILL at the same time and restarted."""

import os
import signal
from typing import Any

import pytest
import trio

from tests.support.apps import Sleeper, containers, deploy, wait_running
from tests.support.cluster import Cluster
from tests.support.event_clients import listed
from tests.support.leaders import NOT_YET, leader, wait_all_voting
from tests.support.waiting import WaitTimeout, wait_until

SAME = ("id", "node_id", "engine_id", "status", "restart_count", "started_at", "created_at")


def describe_containers(cluster: Cluster, number: int, app: str) -> list[dict[str, Any]]:
    return [{key: item[key] for key in SAME} for item in containers(cluster, number, app)]


async def test_the_state_survives_and_running_tasks_are_adopted(three: Cluster) -> None:
    in_thread = trio.to_thread.run_sync
    app = Sleeper("adopted")
    await in_thread(deploy, three, 2, app.body(6))
    mounted = Sleeper("mounted").body(1, volumes=[{"name": "kept", "mount_path": "/data"}])
    await in_thread(deploy, three, 1, mounted)
    before, pids = describe_containers(three, 2, "adopted"), app.processes()
    assert len(pids) == 6
    assert {item["node_id"] for item in before} == {node.name for node in three.nodes}
    with three.client(1) as client:
        key = client.post("/api/auth/api-keys", json={"name": "ci"}).json()["data"]["key"]
        assert client.post("/api/volumes/create", json={"name": "mine"}).status_code == 201
    last_id = (await listed(three, 1))[-1][0]

    for node in three.nodes:
        node.kill9()
    assert app.processes() == pids
    for node in three.nodes:
        node.start()
    await in_thread(wait_all_voting, three)

    for node in three.nodes:
        await in_thread(wait_running, three, node.number, "adopted", 6)
        assert describe_containers(three, node.number, "adopted") == before
        with three.client(node.number) as client:
            volumes = {item["name"] for item in client.get("/api/volumes").json()["data"]["volumes"]}
            assert {"kept", "mine"} <= volumes
            as_key = {"Authorization": f"Bearer {key}"}
            assert client.get("/api/apps", headers=as_key, auth=None).status_code == 200
    assert app.processes() == pids
    # After these writes, the agents' earlier reports have been applied, too.
    scaled = await in_thread(deploy, three, 3, Sleeper("after").body(3))
    assert len(scaled) == 3
    for number in (1, 2, 3):
        since = [event for event in await listed(three, number, last_id) if event[1].startswith("container_")]
        assert not [event for event in since if event[2]["app"] != "after"]
    assert app.processes() == pids


async def test_a_task_that_ended_meanwhile_is_restarted_in_place(three: Cluster) -> None:
    in_thread = trio.to_thread.run_sync
    app = Sleeper("died")
    await in_thread(deploy, three, 1, app.body(3))
    ids = {item["id"] for item in containers(three, 1, "died")}
    for node in three.nodes:
        node.kill9()
    victim = next(iter(app.processes()))
    os.kill(victim, signal.SIGKILL)
    for node in three.nodes:
        node.start()
    await in_thread(wait_all_voting, three)

    def again() -> bool:
        items = containers(three, 2, "died")
        restarts = sum(item["restart_count"] for item in items)
        return restarts == 1 and all(item["status"] == "running" for item in items)

    await in_thread(lambda: wait_until(again, 60, "the dead task runs again"))
    assert {item["id"] for item in containers(three, 2, "died")} == ids
    assert len(app.processes()) == 3
    assert victim not in app.processes()


def test_a_restarted_node_does_not_answer_from_its_old_state(three: Cluster) -> None:
    """Its peers are frozen, so it cannot know yet what has changed."""
    late, *peers = reversed(three.nodes)
    late.kill9()
    leader(three, [peer.number for peer in peers])
    with three.client(1, timeout_s=30) as client:
        assert client.post("/api/volumes/create", json={"name": "newer"}).status_code == 201
    for peer in peers:
        peer.sigstop()
    late.argv += ["--leader-wait", "60"]
    late.start()

    def names() -> set[str]:
        with three.client(late.number) as client:
            return {item["name"] for item in client.get("/api/volumes").json()["data"]["volumes"]}

    try:
        with pytest.raises(WaitTimeout):
            wait_until(names, 4, errors=NOT_YET)
    finally:
        for peer in peers:
            peer.sigcont()
    assert "newer" in wait_until(names, 60, "the node answers", errors=NOT_YET)
    wait_all_voting(three)
