"""What replicas write to a small mounted file is kept, or is reported where it stays."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    # By default, an alert comes after 5 minutes, and its text is updated every 10.
    monkeypatch.setattr("runtime.supervision.problems.PERSISTENT_AFTER_S", 10.0)
    monkeypatch.setattr("hivemind.node.monitors.problem_reporter.REFRESH_S", 10.0)
    with SimulatedCluster(nodes=3, data_dir=tmp_path / "cluster") as running:
        yield running


@pytest.mark.parametrize("replicas", [pytest.param(1, marks=pytest.mark.soak), 4])
def test_writes_survive_until_the_file_is_edited_and_return_with_a_rollback(cluster, tmp_path, replicas):
    def run(*words):
        done = cluster.cli(1, *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def deploy(text, version):
        web = {"image": "busybox:local", "command": ["sleep", "86400"], "environment": {"VERSION": str(version)}}
        web |= {"volumes": ["./app.ini:/app.ini"], "deploy": {"replicas": replicas}, "restart": "always"}
        (tmp_path / "app.ini").write_text(text)
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
        run("stack", "deploy", "shop", "-f", str(tmp_path / "compose.yaml"))

    def list_files():
        wait_until(lambda: len(cluster.list_running()) == replicas, 120, "the replicas")
        mounts = (mount for each in cluster.list_running() for mount in each.spec.mounts)
        return [Path(mount.source) for mount in mounts if mount.target == "/app.ini"]

    def read():
        return sorted(path.read_text() for path in list_files())

    def list_reported():
        alerts = (each for each in json.loads(run("alert", "ls", "-o", "json")) if each["status"] != "resolved")
        return [Path(path) for each in alerts for path in re.findall(r"now in (\S+):", each["message"])]

    deploy("first", 1)
    written = [f"written {number}" for number in range(replicas)]
    for path, text in zip(list_files(), written, strict=True):
        assert path.is_relative_to(tmp_path / "cluster"), "on the disk, so that it survives a reboot"
        path.write_text(text)
    for _ in range(2):
        run("stack", "restart", "shop")
        assert read() == written
    deploy("first", 2)
    assert read() == written

    deploy("second", 2)
    assert read() == ["second"] * replicas
    wait_until(lambda: len(list_reported()) == replicas, 120, "the alerts", poll_s=10)
    assert sorted(path.read_text() for path in list_reported()) == written

    run("stack", "rollback", "shop")
    assert read() == written
    wait_until(lambda: not list_reported(), 120, "the end of the alerts", poll_s=10)
    assert len(list((tmp_path / "cluster").rglob("written-files/*/content"))) == replicas

    deploy("third", 2)
    wait_until(lambda: len(list_reported()) == replicas, 120, "the alerts", poll_s=10)
    for path in list_reported():
        path.unlink()
    wait_until(lambda: not list_reported(), 120, "the end of the alerts", poll_s=10)
