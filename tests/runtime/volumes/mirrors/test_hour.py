"""Tests an hour of incremental replication between two real pools. HIVEMIND_INCREMENTS_SECONDS sets the duration."""

import os
import random
import shutil
import sqlite3
import statistics
import threading
import time
from contextlib import closing

import pytest
import trio

from consensus.model.volume_group import SYNC_INTERVAL_S
from tests.runtime.volumes.mirrors.machines import open_site

SECONDS = float(os.environ.get("HIVEMIND_INCREMENTS_SECONDS", "3600"))
ROWS, ROW_BYTES, COMMITS_PER_S, SPANS = 20_000, 1000, 20, 12
MIB = 1 << 20


def create_table(path):
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("pragma journal_mode=wal")
        database.execute("create table rows (id integer primary key, data blob)")
        database.executemany("insert into rows values (?, randomblob(?))", ((row, ROW_BYTES) for row in range(ROWS)))


def update_rows(path, stop):
    """Overwrite random rows, which fragments the file as fast as anything does."""
    choose = random.Random(1)
    with closing(sqlite3.connect(path)) as database:
        while not stop.wait(1 / COMMITS_PER_S):
            with database:
                change = (ROW_BYTES, choose.randrange(ROWS))
                database.execute("update rows set data = randomblob(?) where id = ?", change)


async def measure_span(link, writer, mirror):
    """Return the figures of the next rounds: medians, but the most snapshots."""
    samples, end_s = [], time.monotonic() + SECONDS / SPANS
    while time.monotonic() < end_s:
        await link.wait_changed()
        assert not link.problem
        assert not link.delivered.is_full
        await trio.sleep(random.uniform(0, SYNC_INTERVAL_S / 2))
        samples.append(
            {
                "increment ms": link.delivered.duration_s * 1000,
                "increment KiB": link.delivered.size_bytes / 1024,
                "writer MiB": shutil.disk_usage(writer.root).used / MIB,
                "mirror MiB": shutil.disk_usage(mirror.root).used / MIB,
                "snapshots": len(writer.list_snapshots()) + len(mirror.list_snapshots()),
            }
        )
    figures = {name: statistics.median(sample[name] for sample in samples) for name in samples[0]}
    return figures | {"snapshots": max(sample["snapshots"] for sample in samples), "rounds": len(samples)}


@pytest.mark.soak
@pytest.mark.timeout(SECONDS + 600)
async def test_time_per_increment_and_disk_use_stay_constant(tmp_path, btrfs_pool):
    stop, spans = threading.Event(), []
    async with open_site(tmp_path, btrfs_pool, period_s=SYNC_INTERVAL_S, patience_s=SECONDS + 300) as site:
        writer, mirror = await site.add("ab")
        (data,) = await site.create(writer)
        create_table(data / "db")
        site.arrange(writer, mirror)
        link = await writer.get_link(mirror)
        await link.deliver()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.to_thread.run_sync, update_rows, data / "db", stop)
            try:
                for number in range(1, SPANS + 1):
                    spans.append(await measure_span(link, writer, mirror))
                    figures = ", ".join(f"{name} {value:.0f}" for name, value in spans[-1].items())
                    print(f"to {number * SECONDS / SPANS:.0f} s: {figures}, load {os.getloadavg()[0]:.1f}", flush=True)
            finally:
                stop.set()
        await link.deliver()
        assert (mirror.find_reported_snapshot() / "db").read_bytes() == (data / "db").read_bytes()

    # The first third is left out: until each page was overwritten once, the file's first extent is still in use.
    middle, last = spans[SPANS // 3 : 2 * SPANS // 3], spans[2 * SPANS // 3 :]
    for name, most in (("increment ms", 2.0), ("writer MiB", 1.25), ("mirror MiB", 1.25)):
        # Other programs only add to the time, so the best span of each third tells the trend.
        ratio = min(span[name] for span in last) / min(span[name] for span in middle)
        print(f"{name}, last third by middle third: {ratio:.2f}")
        assert ratio < most, name
    assert max(span["snapshots"] for span in spans) <= 4
