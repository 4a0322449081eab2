"""Tests that real daemons detect and rebuild a corrupted volume replica, also in pools of the last release."""

import json
import os
import sys

import pytest

from runtime.volumes.pool.pool import StoragePool
from tests.support.apps import deploy, wait_running
from tests.support.cluster import Cluster
from tests.support.pools import damage_block
from tests.support.released import RELEASES, released_program
from tests.support.waiting import wait_until


@pytest.mark.btrfs
@pytest.mark.parametrize("release", ["", pytest.param(RELEASES[6], marks=pytest.mark.soak)])
def test_a_scrub_finds_a_damaged_replica_and_it_is_rebuilt(tmp_path, release):
    program = released_program(tmp_path / "released", release) if release else ()
    settings = {"program": program, "executed": True} if release else {}
    options = ["--pool-max-size", "400Mi", "--lost-after", "60s"]
    with Cluster(nodes=2, data_dir=tmp_path / "cluster", options=options, **settings) as cluster:

        def run(*words):
            done = cluster.cli(1, *words)
            assert done.returncode == 0, done.stderr
            return done.stdout

        def is_replicated():
            return (json.loads(run("volume", "info", "data", "-o", "json"))["replication"] or {}).get("ready") == 2

        def read_photo(node):
            (photo,) = wait_until(lambda: list(node.data_dir.glob("pool/root/volumes/*/data/photo")), 60)
            return photo.read_bytes()

        writer, replica = cluster.nodes
        run("volume", "create", "data", "--copies", "2", "--node", writer.name)
        mounts = [{"name": "data", "mount_path": "/data"}]
        deploy(cluster, 1, {"name": "db", "image": "db", "replicas": 1, "command": ["sleep", "600"], "volumes": mounts})
        wait_running(cluster, 1, "db", 1)
        (data,) = writer.data_dir.glob("pool/root/volumes/*/data")
        (data / "photo").write_bytes(content := os.urandom(64 << 10))

        for node in (replica, writer) if release else ():
            assert node.sigterm() == 0
            node.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
            node.start()
            # In the first pass, each version sends to the other.
            for target in (replica, writer) if node is replica else ():
                wait_until(is_replicated, 60, "the replica", poll_s=1, errors=(AssertionError,))
                wait_until(lambda to=target: run("volume", "move", "data", to.name), 60, errors=(AssertionError,))
                assert read_photo(target) == content

        def has_photo():
            return any(
                each.stat().st_size == len(content) for each in replica.data_dir.glob("pool/root/mirrors/*/*/photo")
            )

        wait_until(has_photo, 60, "the replica", errors=(FileNotFoundError,))
        damage_block(StoragePool(replica.data_dir / "pool"), content[8192:8256])
        setting = "admin", "config", "set", "volumes.scrub_interval_s", "5"
        wait_until(lambda: run(*setting), 60, "the setting", poll_s=1, errors=(AssertionError,))

        def has_ended():
            with cluster.client(1) as client:
                events = client.get("/api/events").json()["data"]["events"]
            # After the rebuild, the alert stays for a minute with another text, so that its receivers get it.
            damage = [each for each in events if "unreadable files" in str(each)]
            return "unreadable files: photo" in str(damage) and any(each["type"] == "alert_resolved" for each in damage)

        wait_until(has_ended, 120, "the alert and its end", poll_s=1)
        run("admin", "config", "set", "volumes.scrub_interval_s", "0")
        run("volume", "move", "data", replica.name)
        assert read_photo(replica) == content
