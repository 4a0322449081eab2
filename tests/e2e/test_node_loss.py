"""Tests rescheduling when a node loses power and later returns.

Prints how long it takes until its replicas run elsewhere, with the presets `lan` (the default) and `local`.
"""

import time
from collections.abc import Callable
from functools import partial

import pytest

from hivemind.client.events import ClientEvent
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.listening import Listener
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab


@pytest.fixture(scope="module", params=["lan", pytest.param("local", marks=pytest.mark.soak)])
def preset(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def cluster_options(preset: str) -> tuple[str, ...]:
    return () if preset == "lan" else ("--preset", preset)


@pytest.mark.parametrize("victim", [pytest.param("follower", marks=pytest.mark.soak), "leader"])
def test_replicas_of_a_lost_node_are_moved_and_the_node_returns(
    cluster: LabCluster, preset: str, victim: str, figure: Callable[[str], None]
) -> None:
    cluster.deploy(1, "web", 6)
    leader = cluster.leader(1)
    dead = leader if victim == "leader" else next(n for n in cluster.numbers if n != leader)
    alive = [number for number in cluster.numbers if number != dead]
    died = cluster.node(dead)
    moved = {each["id"] for each in cluster.containers(1, "web") if each["node_id"] == died.name}
    assert len(moved) == 2

    with Listener(cluster, alive[0]) as one, Listener(cluster, alive[1]) as other:
        killed_s = time.monotonic()
        died.host.kill_host()
        cluster.wait_running(alive[0], "web", 6, on=alive)
        took_s = time.monotonic() - killed_s
        figure(f"{preset}: replicas of a dead {victim} ran elsewhere after {took_s:.1f} s")
        for listener in (one, other):
            listener.wait_for("node_left", lambda e: e.type == "node_left" and _is_about(e, died.name))
            listener.wait_for(
                "node unhealthy",
                lambda e: (
                    e.type == "node_health_changed"
                    and _is_about(e, died.name)
                    and (e.data["previous_status"], e.data["new_status"]) == ("healthy", "unhealthy")
                ),
            )
            for name in {"web-" + each.split(".")[1] for each in moved}:
                listener.wait_for(f"a new {name} started", partial(_is_started, name))
            for task_id in moved:
                listener.wait_for(f"{task_id} deleted", partial(_is_deleted, task_id))

        cluster.restart_host(dead)
        cluster.wait_ready(cluster.numbers)
        for listener in (one, other):
            listener.wait_for("node_joined", lambda e: e.type == "node_joined" and _is_about(e, died.name))

    # The node removes replicas that were moved, and gets new ones.
    cluster.wait_engines_agree(dead, "web", 6)
    wait_until(lambda: died.inspect_all(app="web") == [], 60, "the end of its stopped containers")
    cluster.deploy(dead, "news", 3)
    assert cluster.spread(alive[0], "news")[dead] >= 1
    cluster.wait_engines_agree(alive[0], "news", 3)


def _is_started(name: str, event: ClientEvent) -> bool:
    return event.type == "container_started" and event.data["name"] == name


def _is_deleted(task_id: str, event: ClientEvent) -> bool:
    return event.type == "container_deleted" and event.data["container_id"] == task_id


def _is_about(event: ClientEvent, node_id: str) -> bool:
    return event.data.get("node_id") == node_id
