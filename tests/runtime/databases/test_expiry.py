"""Tests that WAL uploads continue while a week of WAL expires, with 100 ms of latency per request."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from consensus.model.backup import S3Target
from consensus.model.database import ARCHIVE_PERIOD_S
from runtime.databases.wal_archive import WalArchive
from runtime.databases.wal_archiver import ArchiverDeps, WalArchiver
from runtime.databases.wal_catalog import BaseBackupEntry, BaseFacts, Chunk, History
from runtime.stores.s3_store import S3Store
from runtime.volumes.backups.naming_and_retention import make_backup_name
from tests.runtime.databases.simulated_archive import (
    LATENCY_S,
    Bucket,
    SlowStore,
    TimedServer,
    make_backups,
    run_threads_inline,
)
from tests.runtime.databases.test_wal_archiver import LINE, OWNER, SEGMENT, SYSTEM
from tests.support.garage import BUCKET, serve_garage, why_no_garage

WEEK = int(7 * 86400 / ARCHIVE_PERIOD_S)
"""The objects of a week."""
MAX_LAG_S = 60
HISTORY = History(OWNER, LINE, SYSTEM)


def list_old_names():
    """The backup of this base has expired. All of the WAL ends before the segment of the next base."""
    chunks = (Chunk(HISTORY, 1, position, position + 1, 1000 + position) for position in range(WEEK))
    return [each.name for each in (BaseBackupEntry(HISTORY, 1, 0, 0, 1000, 1), *chunks)]


async def expire_week(open_store, count_old):
    """Return the greatest age of an unarchived commit, the seconds that the expiry took, and the reported gaps."""
    server, gaps, lags_s = TimedServer(), [], []
    server.commit(WEEK + SEGMENT)
    server.slot = WEEK

    async def report_gap(gap):
        gaps.append(gap)

    async def pieces():
        yield b""

    deps = ArchiverDeps(
        line=LINE,
        base_facts=BaseFacts(major=18, image="postgres:18", directory="", preloaded="", segment_bytes=SEGMENT),
        open_archive=partial(WalArchive, make_backups(open_store), SimpleNamespace(spec=None)),
        order_base=trio.lowlevel.checkpoint,
        report_gap=report_gap,
        renew_line=trio.lowlevel.checkpoint,
    )
    archiver = WalArchiver("nightly", server, deps)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(archiver.run)
        await archiver.flush()
        assert await count_old() == WEEK + 1
        nursery.start_soon(server.keep_committing)
        name = make_backup_name("data", began_s=0, number=2, compression="zstd", sealed=False, owner=OWNER, line=LINE)
        await open_store("").write(name, pieces())
        moment, began_s = await server.read_wal_clock(), trio.current_time()
        archiver.register_base_backup(moment, moment, 2)

        async def watch():
            while True:
                lags_s.append(server.measure_lag_s())
                await trio.sleep(1)

        nursery.start_soon(watch)
        with trio.fail_after(3600):
            while await count_old():  # noqa: ASYNC110
                await trio.sleep(10)
        took_s = trio.current_time() - began_s
        await trio.sleep(2 * ARCHIVE_PERIOD_S)
        assert await archiver.review() == ""
        assert archiver.status.until_s
        nursery.cancel_scope.cancel()
    return max(lags_s), took_s, gaps


@pytest.mark.slow
@pytest.mark.parametrize("has_batches", [True, False])
async def test_the_archive_stays_current_while_a_week_expires(autojump_clock, monkeypatch, has_batches):
    run_threads_inline(monkeypatch)
    bucket, old = Bucket(has_batches=has_batches), set(list_old_names())
    bucket.objects["wal"] = dict.fromkeys(old, b"")

    async def count_old():
        return len(bucket.objects["wal"].keys() & old)

    lag_s, took_s, gaps = await expire_week(partial(SlowStore, bucket), count_old)
    assert (lag_s < MAX_LAG_S, gaps) == (True, [])
    assert (took_s > WEEK * LATENCY_S) != has_batches


@pytest.mark.soak
@pytest.mark.skipif(why_no_garage() is not None, reason=why_no_garage() or "")
def test_a_week_expires_in_batches_on_a_real_server(tmp_path):
    requests, old = [], set(list_old_names())
    with serve_garage(tmp_path) as garage:
        client = garage.open_client()
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda name: client.put_object(Bucket=BUCKET, Key=f"nightly/wal/{name}", Body=b""), old))
        target = S3Target(bucket=BUCKET, endpoint=garage.url, access_key_id=garage.key_id, region="us-east-1")

        def delay(event_name, **_):
            requests.append(event_name.rpartition(".")[2])
            time.sleep(LATENCY_S)

        def open_store(folder):
            store = S3Store(target, garage.secret, f"nightly/{folder}".removesuffix("/"))
            store._client().meta.events.register("before-send.s3", delay)
            return store

        async def count_old():
            return len(old & {each.name for each in await S3Store(target, garage.secret, "nightly/wal").stored()})

        lag_s, took_s, gaps = trio.run(expire_week, open_store, count_old)
    batches = requests.count("DeleteObjects")
    print(f"{len(old)} objects expired in {batches} requests and {took_s:.0f} s; the lag was at most {lag_s:.0f} s")
    assert (lag_s < MAX_LAG_S, gaps) == (True, [])
    assert (batches, requests.count("DeleteObject")) == (len(old) // 1000 + 1, 0)
