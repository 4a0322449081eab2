"""Tests rollout corner cases: few replicas, no surge, in-place changes, singletons, and scaling or deletion."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from runtime import labels
from tests.sim.cluster.test_rollout_walk import Walk
from tests.support.apps import containers, delete
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@contextmanager
def _counted(walk: Walk) -> Iterator[list[int]]:
    """Count the app's running programs repeatedly, and the containers that the API shows as running."""
    counts: list[int] = []
    client = walk.cluster.async_client(1)

    async def count_programs() -> None:
        counts.append(sum(process.spec.labels[labels.APP] == walk.name for process in walk.cluster.list_running()))

    async def count_shown() -> None:
        shown = (await client.get("/api/containers", params={"app": walk.name})).json()["data"]["containers"]
        counts.append(sum(item["status"] == "running" for item in shown))

    with walk.cluster.loop.repeat([count_programs, count_shown], pause_s=0.05):
        yield counts
    walk.cluster.loop.run(client.aclose)


def test_a_single_replica_keeps_running_beside_its_canary(three: SimulatedCluster) -> None:
    walk = Walk(three, "single", 1)
    deployment_id = walk.begin({"type": "canary", "percentage": 10, "promotion": "manual"}, image="two")
    walk.images({"one": 1, "two": 1})
    time.sleep(1.0)
    walk.images({"one": 1, "two": 1})
    walk.ask("POST", f"/deployments/{deployment_id}/promote")
    walk.until(deployment_id, "completed")
    walk.images({"two": 1})
    delete(three, 1, "single")


def test_a_canary_interval_can_be_ended_by_manual_promotion(three: SimulatedCluster) -> None:
    walk = Walk(three, "hand", 2)
    deployment_id = walk.begin({"type": "canary", "percentage": 50, "interval": "10m"}, image="two")
    walk.images({"one": 1, "two": 1})
    walk.ask("POST", f"/deployments/{deployment_id}/promote")
    walk.until(deployment_id, "completed", timeout_s=20.0)
    delete(three, 1, "hand")


def test_without_surge_there_is_never_an_additional_replica(three: SimulatedCluster) -> None:
    walk = Walk(three, "tight", 3)
    with _counted(walk) as counts:
        deployment_id = walk.begin({"type": "rolling-update", "max_surge": 0, "monitor": "200ms"}, image="two")
        walk.until(deployment_id, "completed")
        walk.images({"two": 3})
    assert max(counts) == 3
    delete(three, 1, "tight")


def test_a_singleton_never_runs_twice_during_restarts_and_updates(three: SimulatedCluster) -> None:
    walk = Walk(three, "once", 1, keep_lost=True)
    (before,) = walk.ids()
    with _counted(walk) as counts:
        walk.ask("POST", "/restart", {"name": "once"})
        wait_until(lambda: before not in walk.ids() and len(walk.ids()) == 1, 30.0, "it is restarted", poll_s=0.4)
        walk.images({"one": 1})
        deployment_id = walk.begin({"type": "rolling-update", "monitor": "200ms"}, image="two")
        walk.until(deployment_id, "completed")
        walk.images({"two": 1})
    assert max(counts) == 1
    delete(three, 1, "once")


def test_a_restarted_replica_does_not_affect_scaling_up(three: SimulatedCluster) -> None:
    sleeper = Sleeper(three, "grown")
    walk = Walk(three, "grown", 2, command=sleeper.body(2)["command"])
    victim = next(iter(sleeper.processes()))
    three.loop.call(victim.scope.cancel)
    wait_until(
        lambda: len(sleeper.processes()) == 2 and victim not in sleeper.processes(), 30.0, "it is restarted", poll_s=0.4
    )
    walk.images({"one": 2})
    answer = walk.ask("PUT", "/apps/grown", {**walk.body, "replicas": 4})
    walk.until(answer["deployment_id"], "completed")
    walk.images({"one": 4})
    delete(three, 1, "grown")


def test_scaling_preserves_rollout_steps_and_deleting_the_app_ends_the_rollout(three: SimulatedCluster) -> None:
    walk = Walk(three, "scaled", 4)
    strategy = {"type": "rolling-update", "max_surge": 1, "batch_delay": "1s"}
    deployment_id = walk.begin(strategy, image="two")
    walk.until(deployment_id, "in_progress", 2)
    walk.ask("POST", "/scale", {"name": "scaled", "replicas": 2})
    seen = [walk.status(deployment_id)]
    while seen[-1]["status"] == "in_progress":
        time.sleep(0.2)
        seen.append(walk.status(deployment_id))
    steps = [status["current_step"] for status in seen]
    assert seen[-1]["status"] == "completed", seen[-1]
    assert steps == sorted(steps)
    assert {status["total_steps"] for status in seen} == {4}
    assert (seen[-1]["current_step"], seen[-1]["target_replicas"]) == (4, 2)
    walk.images({"two": 2})
    last = walk.begin(strategy, image="three")
    delete(three, 1, "scaled")
    ended = walk.until(last, "failed")
    assert ended["message"] == "the app was deleted"
    assert walk.events(last)[-1] == "failed"


def test_on_a_full_cluster_a_rollout_reports_the_reason_or_replaces_an_old_replica(three: SimulatedCluster) -> None:
    """Each node has resources for one replica."""
    with three.client(1) as client:
        room = min(node["resources"]["cpu_total"] for node in client.get("/api/nodes").json()["data"]["nodes"])
    walk = Walk(three, "full", 3, resources={"cpu": room})
    first = walk.begin({"type": "rolling-update", "max_surge": 1, "max_unavailable": 0}, image="two")
    wait_until(lambda: "max_unavailable does not allow that" in walk.status(first)["message"], 10.0, "the reason")
    assert "3 nodes lack cpu" in walk.ask("GET", "/apps/full")["deployment_message"]
    walk.ask("POST", f"/deployments/{first}/rollback")
    walk.until(first, "rolled_back")
    second = walk.begin({"type": "rolling-update", "max_surge": "100%", "max_unavailable": 1}, image="three")
    walk.until(second, "completed")
    walk.images({"three": 3})
    delete(three, 1, "full")


def test_a_drain_postpones_moving_a_singleton(three: SimulatedCluster) -> None:
    walk = Walk(three, "lone", 1, keep_lost=True, min_available=1)
    (before,) = walk.ids()
    node = containers(three, 1, "lone")[0]["node_id"]
    blocked = three.cli(2, "node", "drain", node, "--wait", "--timeout", "2")
    assert blocked.returncode == 1
    assert "min_available (1) does not allow that" in blocked.stderr
    assert walk.ids() == {before}
    with _counted(walk) as counts:
        walk.ask("POST", "/restart", {"name": "lone"})
        wait_until(lambda: before not in walk.ids() and len(walk.ids()) == 1, 30.0, "it is moved", poll_s=0.4)
        walk.images({"one": 1})
    assert max(counts) == 1
    assert containers(three, 1, "lone")[0]["node_id"] != node
    walk.ask("POST", f"/nodes/{node}/maintenance", {"enable": False})
    delete(three, 1, "lone")
