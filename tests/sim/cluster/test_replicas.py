"""Replicated volumes on whole daemons."""

from __future__ import annotations

import json
import time
from typing import Any

import pytest

from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Replicated:
    """The volume `data` of an app on node 2."""

    def __init__(self, cluster: SimulatedCluster, *options: str) -> None:
        self.cluster = cluster
        self.run("volume", "create", "data", "--node", cluster.node(2).name, *options)
        self.run("run", "--name", "db", "-v", "data:/data", "sleeper", *Sleeper(cluster, "db").body(1)["command"])
        wait_until(lambda: self.read()["auto_failover"] and self.is_ready(), 60, "the replicas", poll_s=1)

    def run(self, *arguments: str) -> str:
        done = self.cluster.cli(1, *arguments)
        assert done.returncode == 0, done.stderr
        return str(done.stdout)

    def read(self) -> Any:
        return json.loads(self.run("volume", "info", "data", "-o", "json"))["replication"]

    def is_ready(self) -> bool:
        replication = self.read()
        return bool(replication["ready"] == replication["wanted"])

    def list_alerts(self) -> dict[str, str]:
        return {each["id"]: each["message"] for each in json.loads(self.run("alert", "ls", "-o", "json"))}


def test_a_volume_with_a_long_interval_raises_no_alert_and_fails_over(simulate):
    volume = Replicated(simulate(nodes=3, seed=1), "--copies", "2", "--sync-interval", "40s", "--max-loss", "80s")

    def sample_lags(count: int) -> list[float]:
        return [time.sleep(5) or volume.read()["copies"][1]["lag_s"] for _ in range(count)]

    assert 34 < max(sample_lags(10)) < 42
    assert not volume.list_alerts()
    volume.run("volume", "update", "data", "--sync-interval", "2s")
    assert max(sample_lags(2)) < 3

    volume.run("volume", "update", "data", "--sync-interval", "40s")
    assert any(sample_lags(1)[0] > 30 for _ in range(16))
    Faults(volume.cluster).power_off(2)
    assert 30 < wait_until(lambda: volume.read()["last_failover"], 60, "the failover", poll_s=2)["lag_s"] < 42
