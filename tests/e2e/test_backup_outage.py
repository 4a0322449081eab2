"""Tests that a real daemon completes a large backup on an unreliable store and uploads little data twice."""

import os
import random
import time

import pytest

from tests.sim.cluster.test_backup_policy import Owner
from tests.support.cluster import Cluster
from tests.support.faulty_s3 import FAULTS, serve_faulty_s3
from tests.support.repositories import PASSPHRASE
from tests.support.restic import describe_tree, run_restic
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.soak, pytest.mark.needs("restic")]
MEGABYTES = int(os.environ.get("HIVEMIND_BACKUP_MB", "2000"))
OUTAGE_S = float(os.environ.get("HIVEMIND_OUTAGE_SECONDS", "180"))


@pytest.mark.timeout(3600)
def test_backups_survive_failing_requests_an_outage_and_a_restart(tmp_path):
    """The store allows no multipart upload at all, which is stricter than any limit on its parts."""
    rng, size, outage_ends_s = random.Random(0), MEGABYTES * 1e6, []

    def choose_fault(_method):
        if not outage_ends_s and server.received_bytes > 0.3 * size:
            outage_ends_s.append(time.perf_counter() + OUTAGE_S)
        if outage_ends_s and time.perf_counter() < outage_ends_s[0]:
            return "down"
        return rng.choice(FAULTS) if rng.random() < 0.05 else ""

    def get_status():
        return cluster.get(1, "/backups/stacks/shop")

    with serve_faulty_s3(tmp_path / "bucket") as server, Cluster(nodes=1, data_dir=tmp_path / "cluster") as cluster:
        owner = Owner(cluster, tmp_path)
        owner.deploy("shop", uploads=1)
        root = owner.locate("uploads")
        for number in range(MEGABYTES // 5):
            (root / str(number)).write_bytes(os.urandom(5_000_000))
        expected = describe_tree(root)
        (tmp_path / "passphrase").write_text(PASSPHRASE)
        (tmp_path / "key").write_text("secret")
        place = ("s3://backups", "--passphrase-file", tmp_path / "passphrase", "--s3-endpoint", server.target.endpoint)
        place += ("--s3-access-key-id", "id", "--s3-secret-key-file", tmp_path / "key")
        owner.run("backup", "init", *place, "--verify-schedule", "off")
        server.choose_fault = choose_fault
        owner.run("backup", "run", "shop", "--detach")
        wait_until(lambda: server.received_bytes > 0.7 * size, 1200, "most of the upload")
        assert get_status()["last"] is None, "the first attempt did not outlast the outage"
        cluster.node(1).kill9()
        cluster.node(1).start()
        cluster.wait_ready([1])
        wait_until(lambda: get_status()["last_good_point"], 1200, "the automatic retry", poll_s=2)
        print(f"sent {server.received_bytes / size:.3f} times the data")
        assert server.received_bytes <= 1.1 * size
        for file in list(root.iterdir()):
            file.unlink()
        owner.run("backup", "restore", "shop", "--detach")
        wait_until(lambda: cluster.get(1, "/stacks/shop/restores/1")["is_final"], 1200, "the restore", poll_s=2)
        assert cluster.get(1, "/stacks/shop/restores/1")["status"] == "succeeded"
        (restored,) = {each.parent for each in (tmp_path / "cluster").glob("**/hivemind-*-uploads-IN-*/**/0")}
        assert describe_tree(restored) == expected
    (folder,) = (tmp_path / "bucket").glob("clusters/*/restic/shop")
    assert "no errors" in run_restic(folder, "check", "--read-data")
