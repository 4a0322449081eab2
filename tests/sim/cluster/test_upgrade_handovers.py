"""Tests upgrading and restarting the node that writes a replicated volume."""

import json
import re
import time
from typing import Any

import pytest

from hivemind.upgrade import rollout
from tests.sim.cluster.test_replicas import Replicated
from tests.sim.cluster.test_upgrades import get_node_statuses, upgrade
from tests.support.leaders import wait_all_voting
from tests.support.simulated.faults import Faults
from tests.support.simulated.machines import NEW, Machines
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def machines(monkeypatch: pytest.MonkeyPatch) -> Machines:
    return Machines(monkeypatch)


@pytest.fixture
def volume(machines: Machines, simulate: Any) -> Replicated:
    """A volume whose writer, node 2, is the only node that needs an upgrade."""
    cluster = simulate(nodes=3, seed=1)
    wait_all_voting(cluster)
    machines[1].install(NEW)
    machines[3].install(NEW)
    return Replicated(cluster, "--copies", "2")


def list_replicas(volume: Replicated) -> list[tuple[str, str]]:
    return [(each["id"], each["status"]) for each in json.loads(volume.run("ps", "-o", "json"))]


def test_an_upgrade_that_rolls_back_slowly_causes_no_volume_failover(volume: Replicated, machines: Machines) -> None:
    cluster, writer = volume.cluster, volume.cluster.node(2)
    machines[2].outcome, machines[2].down_s = "rolled back", 70.0
    (warning,) = upgrade(cluster, 1, "--dry-run")["warnings"]
    assert f"volume default/data first moves off node {writer.name}" in warning

    report = upgrade(cluster, 1, code=1)
    assert get_node_statuses(report)[writer.name] == "rolled_back"
    assert "failed over" not in report["message"]
    replication = volume.read()
    assert (replication["last_failover"], replication["writer"] == writer.name) == (None, False)
    assert [status for _, status in list_replicas(volume)] == ["running"]
    assert json.loads(volume.run("volume", "kept", "ls", "-o", "json")) == []


def test_a_writer_that_runs_0_9_keeps_its_volume_and_gets_the_install_command(
    volume: Replicated, machines: Machines
) -> None:
    cluster, writer, replicas = volume.cluster, volume.cluster.node(2), list_replicas(volume)
    machines[2].change(version="0.9.0")

    report = upgrade(cluster, 1, code=1)
    assert (report["status"], get_node_statuses(report)[writer.name]) == ("incomplete", "manual")
    assert report["nodes"][-1]["command"].endswith("/install | sh")
    assert report["warnings"] == [
        f"the install script first moves volume default/data off node {writer.name}, which restarts its apps"
    ]
    assert (machines.swaps, volume.read()["writer"], list_replicas(volume)) == ([], writer.name, replicas)

    machines[2].change(obstacle="systemd does not run its daemon")
    (warning,) = upgrade(cluster, 1, "--dry-run")["warnings"]
    assert "run `hivemind volume move" in warning


def test_a_writer_that_cannot_move_is_upgraded_only_after_the_advised_command(
    volume: Replicated, machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rollout, "SETTLE_S", 10.0)
    cluster, replicas = volume.cluster, list_replicas(volume)
    for number in (1, 3):
        volume.run("node", "drain", cluster.node(number).name)

    message = upgrade(cluster, 1, code=1)["message"]
    assert f"volume default/data cannot move off node {cluster.node(2).name}" in message
    assert not machines.swaps
    (advice,) = re.findall("`hivemind (.+?)`", message)
    volume.run(*advice.split())
    assert upgrade(cluster, 1)["status"] == "completed"
    assert list_replicas(volume) == replicas


@pytest.mark.soak
def test_a_failover_during_an_upgrade_is_reported(volume: Replicated, machines: Machines) -> None:
    cluster = volume.cluster
    volume.run("volume", "update", "data", "--copies", "3")
    machines[2].install(NEW)
    machines[3].change(digest="2" * 64, swap=None)
    wait_until(volume.is_ready, 60, "the third copy", poll_s=1)
    upgrade(cluster, 1, "--detach", "--from", cluster.node(1).name)
    wait_until(lambda: len(machines.swaps) == 1, 60, "the swap")
    Faults(cluster).power_off(2)

    def read_end() -> Any:
        report = upgrade(cluster, 1, "--status")
        return report["status"] != "running" and report

    message = wait_until(read_end, 300, "the end of the upgrade", poll_s=5)["message"]
    assert f"volume default/data failed over from node {cluster.node(2).name}" in message
    assert re.search("lost up to [0-9]+ s of writes", message)


def test_a_restart_causes_no_failover_but_an_outage_fails_over_within_the_documented_loss(
    volume: Replicated,
) -> None:
    cluster, replicas = volume.cluster, list_replicas(volume)
    writer = cluster.node(2)
    writer.sigterm()
    time.sleep(20)
    writer.start()
    cluster.wait_ready([1, 2, 3])
    wait_until(lambda: volume.read()["copies"][1]["lag_s"] < 3, 30, "replication", poll_s=1, errors=(TypeError,))
    assert (list_replicas(volume), volume.read()["writer"]) == (replicas, writer.name)

    writer.sigterm()
    last = wait_until(lambda: volume.read()["last_failover"], 90, "the failover", poll_s=5)
    assert 45 <= last["lag_s"] <= last["most_lost_s"] <= 45 + 5
    assert re.search("up to [0-9.]+ ?s of writes were lost", volume.run("volume", "info", "data"))
