"""Tests that a large backup completes on an unreliable store and uploads little data twice."""

import os
import random
import time

import pytest
import trio

from consensus.model.recovery_point import PointRetention
from runtime.backups.repository.repository import Repository
from runtime.stores.location import S3Location
from tests.support.faulty_s3 import FAULTS, serve_faulty_s3
from tests.support.repositories import back_up, make_repository
from tests.support.restic import describe_tree, run_restic

pytestmark = [pytest.mark.soak, pytest.mark.needs("restic"), pytest.mark.timeout(3600)]
MEGABYTES = int(os.environ.get("HIVEMIND_BACKUP_MB", "2000"))
OUTAGE_S = float(os.environ.get("HIVEMIND_OUTAGE_SECONDS", "180"))


def test_backups_survive_failing_requests_an_outage_and_a_restart(tmp_path):
    """The store has no multipart uploads, so no limit on their parts matters."""
    key = trio.run(make_repository, tmp_path / "repository").key
    (root := tmp_path / "volume").mkdir()
    for number in range(MEGABYTES // 5):
        (root / str(number)).write_bytes(os.urandom(5_000_000))
    rng, size, outage_ends_s = random.Random(0), MEGABYTES * 1e6, []

    def choose_fault(_method):
        if not outage_ends_s and server.received_bytes > 0.3 * size:
            outage_ends_s.append(time.perf_counter() + OUTAGE_S)
        if outage_ends_s and time.perf_counter() < outage_ends_s[0]:
            return "down"
        return rng.choice(FAULTS) if rng.random() < 0.05 else ""

    def start_daemon():
        location = S3Location(server.target, "secret", has_worked=True)
        return Repository(location, key, "first", tmp_path / "cache")

    async def run():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(back_up, start_daemon(), "shop", {"data": root})
            while server.received_bytes < 0.7 * size:  # noqa: ASYNC110
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
        await (repository := start_daemon()).prune("shop", PointRetention(), before_s=time.time() + 1)
        point = await back_up(repository, "shop", {"data": root})
        await repository.restore_files(point, point.volumes[0], tmp_path / "copy")

    (tmp_path / "copy").mkdir()
    with serve_faulty_s3(tmp_path / "repository") as server:
        server.choose_fault = choose_fault
        trio.run(run)
    print(f"sent {server.received_bytes / size:.3f} times the data")
    assert server.received_bytes <= 1.1 * size
    assert describe_tree(tmp_path / "copy") == describe_tree(root)
    assert "no errors" in run_restic(tmp_path / "repository/clusters/first/restic/shop", "check", "--read-data")
