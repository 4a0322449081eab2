"""Tests the alert about full volumes, and restoring and moving the volumes of finished jobs."""

import json

import httpx2
import pytest

from runtime.node import disks
from runtime.node.disks import DiskSpace
from tests.sim.cluster.test_advice import DB, MOUNT, list_alerts, list_commands, run_cli
from tests.support.apps import deploy
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

MIB = 1 << 20


@pytest.fixture
def free(monkeypatch):
    """`free["mib"]` is what is left of 100 MiB in each volume named `data`."""
    left, measure = {"mib": 50}, disks.measure_disk
    monkeypatch.setattr(
        disks,
        "measure_disk",
        lambda path: DiskSpace(100 * MIB, left["mib"] * MIB) if "-data-IN-shop-" in str(path) else measure(path),
    )
    return left


def wait_full(cluster, number, *severities):
    def list_full():
        return [alert for alert in list_alerts(cluster, number).values() if alert["kind"] == "volume-full"]

    wait_until(lambda: tuple(alert["severity"] for alert in list_full()) == severities, 30, poll_s=2)
    return list_full()


def test_the_alert_tracks_the_free_space(simulate, free):
    cluster = simulate(nodes=1)
    run_cli(cluster, 1, "volume", "create", "data", "-n", "shop", "--size", "100Mi")
    deploy(cluster, 1, {**DB, **MOUNT}, running=False)
    free["mib"] = 5
    (alert,) = wait_full(cluster, 1, "warning")
    assert alert["namespace"] == "shop"
    assert "volume shop/data, used by db, is nearly full" in alert["message"]
    assert "5 of 100 MiB free within its size limit" in alert["message"]
    assert list_commands(alert["message"])
    free["mib"] = 0
    wait_full(cluster, 1, "critical")
    assert "is full" in run_cli(cluster, 1, "alert", "ls")
    run_cli(cluster, 1, "alert", "ack", alert["id"])
    run_cli(cluster, 1, "alert", "silence", alert["id"])

    (folder,) = (each.path for each in cluster.node(1).engine.volumes.values())
    with open(f"{folder}/rows", "wb") as file:
        file.write(bytes(2048))
    header, row = (line.split() for line in run_cli(cluster, 1, "volume", "ls", "--usage").splitlines())
    assert (header[:4], row[2:4]) == (["NAME", "TYPE", "USED", "LIMIT"], ["2.0KiB", "100Mi"])
    assert run_cli(cluster, 1, "volume", "ls").split()[:4] == ["NAME", "TYPE", "SIZE", "NODE"]

    run_cli(cluster, 1, "stop", "db", "-n", "shop")
    wait_until(lambda: "used by" not in wait_full(cluster, 1, "critical")[0]["message"], 30, poll_s=2)
    free["mib"] = 50
    wait_full(cluster, 1)


def test_the_alert_keeps_no_old_metrics_after_a_reboot_without_the_engine(simulate, free):
    cluster = simulate(nodes=1)
    run_cli(cluster, 1, "volume", "create", "data", "-n", "shop")
    deploy(cluster, 1, {**DB, **MOUNT}, running=False)
    free["mib"] = 0
    wait_full(cluster, 1, "critical")
    node = cluster.node(1)
    node.kill9()
    node.engine.down = True
    node.start()
    wait_until(lambda: "engine" in str(list_alerts(cluster, 1)), 120, poll_s=2, errors=(httpx2.ConnectError,))
    wait_full(cluster, 1)
    node.engine.down = False
    wait_until(lambda: "volume-full" in str(list_alerts(cluster, 1)), 120, poll_s=2)


@pytest.mark.soak
@pytest.mark.parametrize("end", ["deletion", "loss"])
def test_the_alert_ends_when_the_volume_cannot_be_measured(simulate, free, end):
    cluster = simulate(nodes=3)
    wait_all_voting(cluster)
    home, door = followers(cluster)[0], leader(cluster).number
    run_cli(cluster, door, "volume", "create", "data", "-n", "shop", "--node", home.name)
    deploy(cluster, door, {**DB, **MOUNT}, running=False)
    free["mib"] = 0
    wait_full(cluster, door, "critical")
    if end == "loss":
        home.kill9()
        wait_until(lambda: f"node-lost.{home.name}" in list_alerts(cluster, door), 120, poll_s=2)
        assert "was not measured" in run_cli(cluster, door, "volume", "ls", "--usage")
    else:
        run_cli(cluster, door, "stop", "db", "-n", "shop")
        run_cli(cluster, door, "volume", "delete", "data", "-n", "shop")
    wait_full(cluster, door)


@pytest.mark.soak
def test_the_volume_of_a_finished_run_is_restored_and_moved(simulate, tmp_path):
    cluster = simulate(nodes=2)
    run_cli(cluster, 1, "volume", "create", "dumps", "--node", cluster.node(1).name)
    run_cli(
        cluster, 1, "job", "create", "--name", "dump", "--image", "x", "--suspended", "-v", "dumps:/d", "--", "true"
    )

    def run_job():
        before = set(list_completed())
        run_cli(cluster, 1, "job", "run", "dump")
        (node_id,) = wait_until(lambda: [at for key, at in list_completed().items() if key not in before], 30, poll_s=1)
        return node_id

    def list_completed():
        rows = json.loads(run_cli(cluster, 1, "ps", "-a", "-o", "json"))
        return {row["id"]: row["node_id"] for row in rows if row["status"] == "completed"}

    assert run_job() == cluster.node(1).name
    run_cli(cluster, 1, "volume", "backup", "dumps", str(tmp_path / "backup"))
    run_cli(cluster, 1, "volume", "restore", "dumps", str(tmp_path / "backup"))
    run_cli(cluster, 1, "volume", "move", "dumps", cluster.node(2).name)
    assert run_job() == cluster.node(2).name
