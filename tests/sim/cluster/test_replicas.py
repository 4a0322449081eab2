"""Tests replicated volumes in a simulated cluster."""

import errno
import json
import os
import time
from typing import Any

import pytest
from msgspec.structs import replace

from runtime.volumes.pool import damage, scrub
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import SimulatedCluster, current_node
from tests.support.simulated.engine import SimulatedEngine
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
    volume = Replicated(simulate(nodes=3, seed=1), "--copies", "2", "--sync-interval", "20s", "--max-loss", "40s")

    def sample_lags(count: int) -> list[float]:
        return [time.sleep(4) or volume.read()["copies"][1]["lag_s"] for _ in range(count)]

    assert 15 < max(sample_lags(6)) < 22
    assert not volume.list_alerts()
    volume.run("volume", "update", "data", "--sync-interval", "2s")
    assert max(sample_lags(2)) < 3

    volume.run("volume", "update", "data", "--sync-interval", "20s")
    assert any(sample_lags(1)[0] > 15 for _ in range(10))
    Faults(volume.cluster).power_off(2)
    assert 15 < wait_until(lambda: volume.read()["last_failover"], 60, "the failover", poll_s=2)["lag_s"] < 22


def test_a_damaged_writer_raises_an_alert_until_a_move_repairs_it(simulate, monkeypatch):
    volume = Replicated(simulate(nodes=3, seed=1), "--copies", "2")
    writer = volume.cluster.node(2)
    (data,) = writer.data_dir.glob("pool/root/volumes/*/data")
    (data / "photo").write_text("intact")
    read_file = damage._read_with_direct_io

    def fail_in_volume(name, folder, buffer):
        if os.path.samestat(os.fstat(folder), inode):
            raise OSError(errno.EIO, "Input/output error")
        return read_file(name, folder, buffer)

    inode = data.stat()
    monkeypatch.setattr(damage, "_read_with_direct_io", fail_in_volume)
    monkeypatch.setattr(scrub, "count_device_errors", lambda root: int(root.is_relative_to(writer.data_dir)))
    (message,) = wait_until(volume.list_alerts, 30, "the alert", poll_s=2).values()
    assert "has unreadable files: photo" in message
    volume.run(*message.split("`")[1].split()[1:])
    wait_until(lambda: not volume.list_alerts() and volume.is_ready(), 30, "the repair", poll_s=2)
    assert volume.read()["writer"] != writer.name


def test_a_move_and_a_restore_warn_of_another_architecture(simulate, monkeypatch, tmp_path):
    read_info = SimulatedEngine.info

    async def name_architecture(engine):
        return replace(await read_info(engine), architecture="aarch64" if current_node.get().number == 2 else "x86_64")

    monkeypatch.setattr(SimulatedEngine, "info", name_architecture)
    owner = Owner(simulate(nodes=2, seed=1), tmp_path)
    first, second = (node.name for node in owner.cluster.nodes)
    owner.run("volume", "create", "data", "--pooled", "--node", first, "-n", "shop")
    owner.run("run", "--name", "db", "-n", "shop", "-v", "data:/data", "sleeper", "sleep", "9999")
    owner.init()
    owner.run("backup", "run", "shop")
    restore = "backup", "restore", "shop", "--dry-run"
    assert "amd64" not in owner.run(*restore)
    moved = " ".join(owner.run("volume", "move", "data", second, "-n", "shop").split())
    assert f"volume data was written on amd64, and node {second} is arm64" in moved
    assert "written on amd64, and may be restored on arm64" in " ".join(owner.run(*restore).split())
