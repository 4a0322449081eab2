"""Tests engines that stop, hang or start after their daemon. Their replicas must not count as exited."""

from pathlib import Path
from typing import Any

import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.lab.lab import Lab
from tests.support.images import busybox_archive
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

GRACE_S = 120
"""Longer than an engine takes to restart in these tests."""
ENDS_WELL = ["sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.1; done"]
"""Exits with status 0 on SIGTERM, as most servers do."""
ENGINE_UNAVAILABLE = "engine_unavailable"


@pytest.fixture(scope="module")
def cluster_options() -> tuple[str, ...]:
    return ("--restart-grace", str(GRACE_S))


def list_container_fields(cluster: LabCluster, app: str) -> list[tuple[Any, ...]]:
    names = ("id", "node_id", "engine_id", "status", "restart_count")
    return [tuple(each[name] for name in names) for each in cluster.containers(1, app)]


def map_alert_messages(cluster: LabCluster) -> dict[str, str]:
    return {each["id"]: each["message"] for each in cluster.get(1, "/alerts")["alerts"]}


def test_replicas_return_with_their_engine_without_counting_a_restart(cluster: LabCluster) -> None:
    cluster.deploy(1, "web", 3, command=ENDS_WELL, restart={"policy": "on-failure", "max_attempts": 5})
    cluster.deploy(1, "always", 3)
    before = list_container_fields(cluster, "web") + list_container_fields(cluster, "always")
    node = cluster.node(2)
    node.host.stop_engine()
    cluster.wait_status(1, 2, ENGINE_UNAVAILABLE)

    def has_alert() -> bool:
        """Both texts follow the errors of the engine, which change while it stops."""
        conditions = cluster.get(1, f"/nodes/{node.name}")["conditions"]
        message = map_alert_messages(cluster).get(f"engine-unavailable.{node.name}", "")
        return "/run/docker.sock" in message and conditions[0]["message"] in message

    wait_until(has_alert, 60, "its alert")
    # New replicas are placed on other nodes; existing ones are not replaced.
    cluster.deploy(1, "news", 4)
    assert cluster.spread(1, "news")[2] == 0
    node.host.start_engine()
    cluster.wait_status(1, 2, "ready")
    cluster.wait_engines_agree(1, "web", 3)
    cluster.wait_engines_agree(1, "always", 3)
    wait_until(
        lambda: list_container_fields(cluster, "web") + list_container_fields(cluster, "always") == before,
        60,
        "the same containers",
    )
    wait_until(lambda: not map_alert_messages(cluster), 60, "the end of the alert", errors=NOT_YET)


@pytest.mark.soak
def test_a_hung_engine_is_detected_and_its_replicas_keep_running(cluster: LabCluster) -> None:
    hung = cluster.node(2).name
    shown = [(each["id"], "unknown" if each["node_id"] == hung else "running") for each in cluster.deploy(1, "web", 3)]
    host = cluster.node(2).host
    host.pause("engine")
    cluster.wait_status(1, 2, ENGINE_UNAVAILABLE)
    assert [(each["id"], each["status"]) for each in cluster.containers(1, "web")] == shown
    # A daemon waits for the engine neither when it stops nor when it starts.
    assert cluster.node(2).sigterm() == 0
    cluster.node(2).start()
    cluster.wait_status(1, 2, ENGINE_UNAVAILABLE, timeout_s=45)
    host.resume()
    cluster.wait_status(1, 2, "ready")
    cluster.wait_engines_agree(1, "web", 3)


@pytest.mark.soak
def test_replicas_of_a_missing_engine_are_moved_and_run_once_when_it_returns(cluster: LabCluster) -> None:
    cluster.deploy(1, "web", 3)
    cluster.deploy(1, "once", 3, keep_lost=True)
    kept = list_container_fields(cluster, "once")
    host = cluster.node(2).host
    host.stop_engine()

    def moved() -> bool:
        found = cluster.containers(1, "web")
        return sum(each["status"] == "running" and each["node_id"] != cluster.node(2).name for each in found) == 3

    wait_until(moved, GRACE_S + 30, "the replicas leave", errors=NOT_YET)
    host.start_engine()
    cluster.wait_status(1, 2, "ready")
    cluster.wait_engines_agree(1, "web", 3)
    cluster.wait_engines_agree(1, "once", 3)
    assert list_container_fields(cluster, "once") == kept


def test_replicas_return_after_a_reboot_in_which_the_daemon_starts_first(cluster: LabCluster) -> None:
    """Everything stops in an orderly way. Then the daemon starts before its engine."""
    cluster.deploy(1, "web", 3, command=ENDS_WELL, restart={"policy": "on-failure"})
    before = list_container_fields(cluster, "web")
    node = cluster.node(2)
    assert node.sigterm() == 0
    node.host.stop_engine()
    node.host.kill_host()
    node.host.start_host()
    arguments = list(node.argv)
    # With the default, `auto`, the daemon might choose another engine.
    node.argv[node.argv.index("--runtime") + 1] = "auto"
    node.start()
    node.argv[:] = arguments
    cluster.wait_status(1, 2, ENGINE_UNAVAILABLE)
    assert not Path(node.data_dir, "engine").exists()
    node.host.start_engine()
    cluster.wait_status(1, 2, "ready")
    cluster.wait_engines_agree(1, "web", 3)
    wait_until(lambda: list_container_fields(cluster, "web") == before, 60, "the same containers")


@pytest.mark.soak
def test_a_node_with_a_full_disk_gets_no_new_replicas(tmp_path: Path) -> None:
    with Lab(1, engines=False) as lab:
        host = lab.host(1)
        host.exec("mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", "/var/lib/docker")
        host.start_engine()
        host.engine.load_image(busybox_archive())
        with LabCluster(lab, data_dir=tmp_path) as cluster:
            balloon = "/var/lib/docker/balloon"
            host.exec("dd", "if=/dev/zero", f"of={balloon}", "bs=1M", check=False)
            cluster.wait_status(1, 1, "disk_full")
            assert (
                "the disk of /var/lib/docker is full"
                in map_alert_messages(cluster)[f"disk-full.{cluster.node(1).name}"]
            )
            cluster.post(1, "/deploy", {"name": "web", "image": "busybox:local", "command": ["sleep", "3600"]})
            reason = "no node fits: 1 node with condition disk_full"
            wait_until(lambda: cluster.containers(1, "web")[0]["message"] == reason, 60, "the reason")
            host.exec("rm", balloon)
            cluster.wait_running(1, "web", 1)
