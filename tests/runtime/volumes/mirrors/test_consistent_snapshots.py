"""Tests crash-consistent snapshots of several volumes while a program writes to them."""

import os
import threading
from contextlib import ExitStack, asynccontextmanager

import pytest
import trio

from runtime.volumes import freezer
from runtime.volumes.mirrors import consistent_snapshots, snapshot_rounds
from runtime.volumes.mirrors.store import MirrorStore
from runtime.volumes.pool import btrfs

KEYS = ("first", "second", "third")


def count_up(folders, stop, running):
    """Write each number to the volumes in turn, durably. So the first is never behind, and at most one ahead."""
    with ExitStack() as stack:
        files = [stack.enter_context((folder / "count").open("r+b", buffering=0)).fileno() for folder in folders]
        number = 0
        while not stop.is_set():
            number += 1
            for file in files:
                running.wait()
                os.pwrite(file, b"%10d" % number, 0)
                os.fdatasync(file)


@asynccontextmanager
async def open_busy_rounds(pool, running):
    subvolumes = {key: pool.root / "volumes" / key for key in KEYS}
    for path in subvolumes.values():
        btrfs.create_subvolume(path)
        (path / "count").write_text("0")

    async def find_switches():
        return ["switch"]

    taker, stop = (
        snapshot_rounds.SnapshotRounds(MirrorStore(pool), subvolumes, lambda: ["b"], find_switches),
        threading.Event(),
    )
    await taker.open()
    running.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.to_thread.run_sync, count_up, subvolumes.values(), stop, running)
        try:
            yield taker
        finally:
            stop.set()


async def check_rounds(taker, count):
    seen = set()
    while len(seen) < count:
        taker.record_mirror_snapshots("b", {})
        taken = await taker.take("b", trio.current_time())
        first, second, third = (int((taken.snapshots[key].path / "count").read_text()) for key in KEYS)
        assert first >= second >= third >= first - 1
        seen.add(first)


@pytest.fixture
def running(monkeypatch):
    """An event that the writer waits for. It is cleared in place of a frozen cgroup, which `freezes` counts."""
    event = threading.Event()
    event.freezes = 0

    @asynccontextmanager
    async def freeze(switches):
        if switches:
            event.freezes += 1
            event.clear()
        try:
            yield
        finally:
            event.set()

    monkeypatch.setattr(snapshot_rounds, "freeze", freeze)
    return event


@pytest.mark.parametrize("count", [10, pytest.param(200, marks=pytest.mark.soak)])
async def test_snapshots_of_busy_volumes_are_consistent(btrfs_pool, running, count, monkeypatch, record_property):
    attempts = []
    monkeypatch.setattr(
        snapshot_rounds,
        "try_consistent_snapshots",
        lambda *given: attempts.append(consistent_snapshots.try_consistent_snapshots(*given)) or attempts[-1],
    )
    async with open_busy_rounds(await btrfs_pool(), running) as taker:
        await check_rounds(taker, count)
    figures = f"{attempts.count(None)} of {len(attempts)} attempts failed, {running.freezes} freezes"
    record_property("measured", f"{len(KEYS)} busy volumes at one instant: {figures}")


async def test_containers_are_frozen_if_the_kernel_cannot_snapshot_in_one_transaction(btrfs_pool, running, monkeypatch):
    def snapshot_in_turn(pairs):
        for subvolume, path in pairs:
            btrfs.snapshot(subvolume, path, read_only=True)
            before = (subvolume / "count").read_text()
            while running.is_set() and (subvolume / "count").read_text() == before:
                os.sched_yield()

    monkeypatch.setattr(consistent_snapshots, "_snapshot_together", snapshot_in_turn)
    pool = await btrfs_pool()
    async with open_busy_rounds(pool, running) as taker:
        await check_rounds(taker, 2)
    assert running.freezes
    assert len(list((pool.root / "mirrors" / "first").iterdir())) == 2


async def test_containers_are_thawed_when_the_freeze_block_exits(tmp_path, monkeypatch):
    monkeypatch.setattr(freezer, "MAX_FREEZE_S", 600)
    switches = [tmp_path / "cgroup.freeze", tmp_path / "freezer.state"]
    async with freezer.freeze(switches):
        assert [switch.read_text() for switch in switches] == ["1\n", "FROZEN\n"]
    assert [switch.read_text() for switch in switches] == ["0\n", "THAWED\n"]


@pytest.mark.slow
async def test_containers_are_thawed_even_if_the_daemon_hangs(tmp_path, monkeypatch):
    monkeypatch.setattr(freezer, "MAX_FREEZE_S", 0.05)
    switch = tmp_path / "cgroup.freeze"
    os.mkfifo(switch)
    with open(os.open(switch, os.O_RDWR), buffering=1) as written:  # noqa: ASYNC230
        async with freezer.freeze([switch]):
            # These reads hold the event loop.
            assert [written.readline(), written.readline()] == ["1\n", "0\n"]
