"""Tests replicating a volume, losing its writer and promoting the replica, on real daemons with real storage pools."""

import json

import pytest

from tests.support.apps import containers, deploy
from tests.support.waiting import wait_until


@pytest.mark.soak
@pytest.mark.btrfs
def test_the_command_line_shows_a_replica_and_promotes_it(cluster):
    three = cluster(nodes=3, options=["--pool-max-size", "512Mi"])

    def run(*arguments):
        done = three.cli(1, *arguments)
        assert done.returncode == 0, done.stderr
        return done.stderr + done.stdout

    def read_volume():
        with three.client(1) as client:
            return client.get("/api/volumes/data").json()["data"]

    writer = three.node(3)
    run("volume", "create", "probe")
    wait_until(lambda: "warning" not in run("volume", "update", "probe", "--copies", "3"), 30, "all pools are reported")
    run("volume", "create", "data", "--node", writer.name, "--size", "20M", "--copies", "2", "--failover", "manual")
    command = ["sh", "-c", 'echo row >> "$HIVEMIND_VOLUME_DATA/rows"; sleep 600']
    mounts = [{"name": "data", "mount_path": "/data"}]
    deploy(three, 1, {"name": "db", "image": "db", "replicas": 1, "command": command, "volumes": mounts})
    wait_until(lambda: read_volume()["replication"]["ready"] == 2, 60, "the copy is ready")
    wait_until(lambda: any(rows.read_text() for rows in three.data_dir.glob("*/pool/root/mirrors/**/rows")), 60)
    mirror = read_volume()["replication"]["copies"][1]["node_id"]
    assert "2/2" in run("volume", "ls")
    assert "failover is set to manual" in run("volume", "info", "data")
    assert "volume move" in three.cli(1, "volume", "promote", "data", "--yes").stderr

    writer.kill9()
    wait_until(lambda: read_volume()["replication"]["pending_failover"], 90, "the failover waits")
    assert "`hivemind stack recover default`" in three.cli(1, "ps").stdout + three.cli(1, "status").stderr
    said = run("volume", "promote", "data", "--yes")
    assert ("is not fenced" in said, f"is on node {mirror} now" in said) == (True, True)
    last = json.loads(run("volume", "info", "data", "-o", "json"))["replication"]["last_failover"]
    assert (last["former_node_id"], last["node_id"]) == (writer.name, mirror)
    wait_until(lambda: [each for each in containers(three, 1, "db") if each["node_id"] == mirror], 60)
    live = "*/pool/root/volumes/*/data/rows"
    wait_until(lambda: any(rows.read_text() == "row\nrow\n" for rows in three.data_dir.glob(live)), 60)
    run("volume", "info", "data")
