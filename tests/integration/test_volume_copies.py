"""Tests a replicated volume on real daemons: its lag, and the downtime of a move.

HIVEMIND_MOVED_MIB sets the volume's size.
"""

import os
import random
import re
import statistics
import time
from itertools import pairwise

import pytest

from tests.support.apps import containers, deploy
from tests.support.waiting import wait_until

MIB = int(os.environ.get("HIVEMIND_MOVED_MIB", "5000"))
WRITER = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
rows = os.open(os.environ["HIVEMIND_VOLUME_DATA"] + "/rows", os.O_CREAT | os.O_WRONLY | os.O_APPEND)
acknowledged = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY | os.O_APPEND)
while True:
    row = b"%f\\n" % time.time()
    os.write(rows, row)
    os.fsync(rows)
    os.write(acknowledged, row)
    time.sleep(0.02)
"""


def read_metric(cluster, number, name):
    with cluster.client(number) as client:
        found = re.search(rf"^hivemind_{name}\S* (\S+)$", client.get("/api/metrics").text, re.MULTILINE)
    return found and float(found[1])


@pytest.mark.soak
@pytest.mark.btrfs
@pytest.mark.timeout(1800)
def test_a_volume_is_replicated_and_moves_without_loss(cluster, tmp_path, record_property):
    two = cluster(nodes=2, options=["--pool-max-size", f"{MIB + 1500}Mi"])
    assert two.cli(1, "volume", "create", "data", "--pooled").returncode == 0
    command = ["python3", "-c", WRITER, str(tmp_path / "acknowledged")]
    mounts = [{"name": "data", "mount_path": "/data"}]
    deploy(two, 1, {"name": "db", "image": "db", "replicas": 1, "command": command, "volumes": mounts})
    old, new = sorted(two.nodes, key=lambda node: node.name != containers(two, 1, "db")[0]["node_id"])
    (data,) = two.data_dir.glob("*/pool/root/volumes/*/data")
    with (data / "ballast").open("wb") as ballast:
        piece = random.randbytes(1 << 20)
        for _ in range(MIB):
            wait_until(lambda: os.statvfs(data).f_bavail * 4096 > 256 << 20, 60, "the pool has grown")
            ballast.write(piece)
        os.fsync(ballast.fileno())

    began_s = time.monotonic()
    assert two.cli(1, "volume", "update", "data", "--copies", "2").returncode == 0
    wait_until(lambda: (read_metric(two, new.number, "volume_copy_lag_seconds") or 99) < 3, 900, poll_s=0.5)
    first_copy_s, lags = time.monotonic() - began_s, []
    for _ in range(30):
        time.sleep(0.37)
        lags.append(read_metric(two, new.number, "volume_copy_lag_seconds"))

    moved_at_s = time.time()
    moved = two.cli(1, "node", "drain", old.name)
    assert moved.returncode == 0, moved.stderr
    wait_until(lambda: not data.exists(), 60, "the old writer has removed its data")
    (rows,) = two.data_dir.glob("*/pool/root/volumes/*/data/rows")
    size = (tmp_path / "acknowledged").stat().st_size
    wait_until(lambda: (tmp_path / "acknowledged").stat().st_size > size, 60, "the app writes again")
    acknowledged = (tmp_path / "acknowledged").read_text().split()
    assert set(acknowledged) <= set(rows.read_text().split())
    assert rows.with_name("ballast").stat().st_size == MIB << 20

    times = [float(row) for row in acknowledged]
    gap_s = max(after - before for before, after in pairwise(times) if after > moved_at_s)
    held_s = max(read_metric(two, node.number, "loop_lag_max_seconds") for node in two.nodes)
    record_property(
        "measured",
        f"{MIB} MiB: first copy {first_copy_s:.1f} s, median lag {statistics.median(lags):.1f} s,"
        f" gap of the move {gap_s:.1f} s, longest step of an event loop {held_s * 1000:.0f} ms",
    )
