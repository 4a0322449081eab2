"""Tests every kind of planned move of a continuously writing database, on real daemons with real storage pools."""

import os

import pytest

from tests.integration.test_volume_copies import WRITER
from tests.support.apps import deploy
from tests.support.waiting import wait_until


@pytest.mark.soak
@pytest.mark.btrfs
@pytest.mark.timeout(600)
def test_no_acknowledged_row_is_lost_by_a_move_a_drain_a_reboot_or_a_leave(cluster, tmp_path, monkeypatch):
    system_state, systemctl = tmp_path / "system-state", tmp_path / "bin/systemctl"
    systemctl.parent.mkdir()
    systemctl.write_text(f"#!/bin/sh\ncat '{system_state}'\n")
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", f"{systemctl.parent}:{os.environ['PATH']}")
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    three = cluster(nodes=3, options=["--pool-max-size", "512Mi"])
    by_name, acknowledged = {node.name: node for node in three.nodes}, tmp_path / "acknowledged"

    def find_running():
        return next(node.number for node in three.nodes if node.is_running())

    def run(*words):
        done = three.cli(find_running(), *words)
        print("$ hivemind", *words, f"\n{done.stderr}{done.stdout}")
        assert done.returncode == 0, done.stderr
        return done

    def read_volume():
        with three.client(find_running()) as client:
            return client.get("/api/volumes/data").json()["data"]

    def find_writer(copies=2):
        """Wait until the app writes, and its copies are complete."""
        wait_until(lambda: (read_volume()["replication"] or {}).get("ready", 0) >= copies, 60, poll_s=0.3)
        size = acknowledged.stat().st_size
        wait_until(lambda: acknowledged.stat().st_size > size, 60, "the app writes")
        writer = by_name[read_volume()["node_id"]]
        rows = set(acknowledged.read_text().split())
        assert any(rows <= set(each.read_text().split()) for each in writer.data_dir.glob("pool/root/volumes/*/*/rows"))
        return writer

    run("volume", "create", "data", "--copies", "2")
    acknowledged.touch()
    mounts = [{"name": "data", "mount_path": "/data"}, {"name": "logs", "mount_path": "/logs"}]
    command = ["python3", "-c", WRITER, str(acknowledged)]
    deploy(three, 1, {"name": "db", "image": "db", "replicas": 1, "command": command, "volumes": mounts})
    find_writer()

    (bare,) = by_name.keys() - {copy["node_id"] for copy in read_volume()["replication"]["copies"]}
    assert "with logs" in run("volume", "move", "data", bare).stdout
    assert find_writer().name == bare

    run("node", "drain", bare, "--wait")
    assert read_volume()["node_id"] != bare
    run("node", "activate", bare)
    writer = find_writer()

    system_state.write_text("running\n")
    writer.stop()
    writer.start()
    run("wait", "--nodes", "3")
    assert find_writer() is writer

    system_state.write_text("stopping\n")
    writer.stop()
    system_state.write_text("running\n")
    assert find_writer(copies=1) is not writer, writer.log_tail(20)
    writer.start()
    run("wait", "--nodes", "3")

    writer = find_writer()
    assert three.cli(writer.number, "leave", "--yes").returncode == 0
    assert writer.wait(120) == 0
    assert [copy["state"] for copy in read_volume()["replication"]["copies"]] == ["writing", "ready"]
    assert find_writer() is not writer
