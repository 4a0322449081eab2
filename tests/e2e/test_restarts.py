"""Tests restarts of daemons and engines."""

import time
from pathlib import Path
from typing import Any

import pytest

from runtime import labels
from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab


def list_container_runs(cluster: LabCluster, app: str) -> dict[str, tuple[str, str, int]]:
    """The task, start time and pid of each of the app's containers, by engine id."""
    return {
        found["Id"]: (found["Config"]["Labels"][labels.TASK], found["State"]["StartedAt"], found["State"]["Pid"])
        for number in cluster.numbers
        for found in cluster.node(number).inspect_all(app=app)
    }


def get_container_fields(container: dict[str, Any]) -> tuple[Any, ...]:
    names = ("id", "node_id", "engine_id", "status", "started_at", "restart_count")
    return tuple(container[name] for name in names)


def test_containers_and_state_survive_kill_9_of_all_daemons(cluster: LabCluster) -> None:
    cluster.deploy(1, "web", 6, volumes=[{"name": "kept", "mount_path": "/kept"}])
    cluster.wait_engines_agree(1, "web", 6)
    cluster.wait_nodes_agree("web")
    engines, listed = (
        list_container_runs(cluster, "web"),
        [get_container_fields(each) for each in cluster.containers(1, "web")],
    )
    app = cluster.get(2, "/apps/web")
    for number in cluster.numbers:
        cluster.node(number).sigstop()
    for number in cluster.numbers:
        cluster.node(number).kill9()
    for number in cluster.numbers:
        cluster.node(number).start()
    started_s = time.monotonic()
    cluster.wait_ready(cluster.numbers)
    print(f"\nall daemons were ready {time.monotonic() - started_s:.1f} s after their start")
    for number in cluster.numbers:
        cluster.wait_running(number, "web", 6)
        assert [get_container_fields(each) for each in cluster.containers(number, "web")] == listed
        assert cluster.get(number, "/apps/web") == app
        assert [each["name"] for each in cluster.get(number, "/volumes")["volumes"]] == ["kept"]
    assert all(each[5] == 0 for each in listed)
    # A new deploy shows that the agents have caught up, and so have done what they do after a start.
    cluster.deploy(3, "news", 3)
    assert list_container_runs(cluster, "web") == engines


def test_a_container_that_ended_while_no_daemon_ran_is_restarted(cluster: LabCluster) -> None:
    cluster.deploy(1, "web", 3)
    victim = cluster.containers(1, "web")[0]
    for number in cluster.numbers:
        cluster.node(number).kill9()
    cluster.node(cluster.number_of(victim["node_id"])).host.docker("kill", victim["engine_id"])
    for number in cluster.numbers:
        cluster.node(number).start()
    cluster.wait_ready(cluster.numbers)

    def counts() -> list[int]:
        return sorted(each["restart_count"] for each in cluster.wait_running(1, "web", 3))

    wait_until(lambda: counts() == [0, 0, 1], 60, "exactly one restart")
    cluster.wait_engines_agree(2, "web", 3)


@pytest.mark.soak
@pytest.mark.parametrize("victim", ["follower", "leader"])
def test_a_daemon_ends_on_sigterm_and_its_containers_stay(cluster: LabCluster, victim: str) -> None:
    cluster.deploy(1, "web", 6)
    cluster.wait_engines_agree(1, "web", 6)
    cluster.wait_nodes_agree("web")
    leader = cluster.leader(1)
    number = leader if victim == "leader" else next(n for n in cluster.numbers if n != leader)
    other = next(n for n in cluster.numbers if n != number)
    engines, listed = (
        list_container_runs(cluster, "web"),
        [get_container_fields(each) for each in cluster.containers(other, "web")],
    )

    assert cluster.node(number).sigterm() == 0
    cluster.wait_status(other, number, "restarting")
    away = cluster.node(number).name
    unobserved = [(*each[:3], "unknown", *each[4:]) if each[1] == away else each for each in listed]
    # Longer than it takes to detect a lost node that did not announce a restart (see test_node_loss).
    until_s = time.monotonic() + 8
    while time.monotonic() < until_s:
        assert cluster.get(other, f"/nodes/{cluster.node(number).name}")["status"] == "restarting"
        assert [get_container_fields(each) for each in cluster.containers(other, "web")] == unobserved
        time.sleep(0.3)
    assert list_container_runs(cluster, "web") == engines

    cluster.node(number).start()
    cluster.wait_ready(cluster.numbers)
    cluster.deploy(number, "news", 3)
    assert [get_container_fields(each) for each in cluster.containers(number, "web")] == listed
    assert list_container_runs(cluster, "web") == engines


def test_a_second_daemon_on_the_same_data_dir_is_refused(cluster: LabCluster) -> None:
    node = cluster.node(2)
    assert node.start_again() == 1
    assert f"a daemon is already running on {node.data_dir} (pid " in node.log_tail()
    assert node.is_running()
    cluster.wait_ready(cluster.numbers)


# CI has this case in test_engine_away.py.
@pytest.mark.soak
def test_containers_are_restarted_after_their_engine(cluster: LabCluster) -> None:
    """Without live-restore, a starting engine kills running containers. The next test has live-restore."""
    cluster.deploy(1, "web", 6)
    node = cluster.node(2)
    node.host.kill_engine()
    # The daemon works without its engine.
    assert cluster.get(2, "/apps/web")["replicas"] == 6
    node.host.start_engine()
    cluster.wait_engines_agree(2, "web", 6)
    assert cluster.spread(1, "web") == {1: 2, 2: 2, 3: 2}
    assert cluster.node(2).is_running()


def test_containers_that_survive_an_engine_restart_are_kept(tmp_path: Path) -> None:
    with (
        Lab(1, dockerd_args=["--live-restore"]) as lab,
        LabCluster(lab, data_dir=tmp_path) as cluster,
    ):
        listed = [get_container_fields(each) for each in cluster.deploy(1, "web", 2)]
        engines = list_container_runs(cluster, "web")
        host = cluster.node(1).host
        host.kill_engine()
        wait_until(
            lambda: "engine_unavailable" in cluster.node(1).log.read_text(), 60, "a log entry about the engine's end"
        )
        unobserved = [tuple("unknown" if value == "running" else value for value in each) for each in listed]
        wait_until(lambda: [get_container_fields(each) for each in cluster.containers(1, "web")] == unobserved, 60)
        host.start_engine()
        wait_until(
            lambda: "engine_answers_again" in cluster.node(1).log.read_text(),
            60,
            "a log entry about the engine's return",
        )
        cluster.post(1, "/scale", {"name": "web", "replicas": 3})
        assert listed == [get_container_fields(each) for each in cluster.wait_running(1, "web", 3)][:2]
        assert engines.items() <= list_container_runs(cluster, "web").items()
