"""Tests detecting that another cluster writes to the backup target.

`tests/integration/test_lost_server.py` uses two real clusters.
"""

from typing import Any

import pytest
import trio
from msgspec.structs import replace

from consensus import clock
from consensus import commands as c
from consensus.replica.proposer import RaftlessTestProposer
from hivemind.node.monitors.backup_target_watch import (
    CHECK_INTERVAL_S,
    RECENT_S,
    BackupTargetWatch,
    find_other_cluster_write_time,
)
from runtime.databases.wal_catalog import Chunk, History
from runtime.stores.store import StoredBackup, StoreError
from runtime.volumes.backups.naming_and_retention import make_backup_name
from tests.consensus.apply.test_volume_backup import feed_with, make_backup_spec

OWN, OTHER, NOW_S = "aaaaaa", "bbbbbb", 1_800_000_000
KINDS = {"archive": {}, "dump": {"dump": "redis"}, "incremental": {"base": 1}, "wal": None}


def make_name(kind: str, owner: str, at_s: float) -> str:
    if (options := KINDS[kind]) is None:
        return Chunk(History(owner, "c" * 10, "7"), 1, 0, 10, int(at_s * 1000)).name
    return make_backup_name("v", began_s=at_s, number=1, compression="zstd", sealed=True, owner=owner, **options)


@pytest.mark.parametrize("kind", KINDS)
def test_only_recent_writes_by_other_clusters_since_startup_count(kind: str) -> None:
    def find(owner: str, age_s: float, since_s: float = 0) -> float | None:
        return find_other_cluster_write_time(["notes.txt", make_name(kind, owner, NOW_S - age_s)], OWN, since_s, NOW_S)

    assert find(OTHER, 60) == NOW_S - 60
    assert find(OWN, 60) is None
    assert find("", 60) is None, "an earlier version of this cluster"
    assert find(OTHER, 60, since_s=NOW_S - 30) is None, "the lost server's last one"
    assert find(OTHER, RECENT_S + 1) is None
    assert find(OTHER, -86400) is None, "a wrong clock"


class Target:
    """Plays VolumeBackups, and the store of its WAL."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.is_down = False

    def mark_owner(self, schedule: object) -> str:
        return OWN

    def open_store(self, spec: object, folder: str) -> Target:
        return self if folder == "wal" else Target()

    async def stored(self) -> list[StoredBackup]:
        if self.is_down:
            raise StoreError("down")
        return [StoredBackup(name, 1) for name in self.names]


async def test_the_alert_is_raised_and_resolved_as_foreign_writes_start_and_stop(
    nursery: trio.Nursery, autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run_here(work: Any, *arguments: Any) -> Any:
        return work(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_here)
    monkeypatch.setattr(clock, "now_s", lambda: NOW_S + trio.current_time())
    feed, target = feed_with(make_backup_spec()), Target()
    proposer = RaftlessTestProposer(feed.fsm, now_s=clock.now_s)
    nursery.start_soon(BackupTargetWatch("n1", feed.fsm, proposer, target, trio.lowlevel.checkpoint).run)

    async def is_raised(after_s: float = CHECK_INTERVAL_S, *, writes: bool = False) -> bool:
        await trio.sleep(2)
        target.names += [make_name("wal", OTHER, clock.now_s())] * writes
        await trio.sleep(after_s)
        return "target-shared.nightly" in feed.state.alerts

    assert not await is_raised()
    assert await is_raised(writes=True)
    target.is_down = True
    assert await is_raised(RECENT_S + CHECK_INTERVAL_S), "its end was not observed"
    target.is_down = False
    assert not await is_raised()
    assert await is_raised(writes=True)
    await proposer.propose(c.UpdateBackupSchedule(replace(make_backup_spec(), suspended=True)))
    assert not await is_raised(0)
    assert not await is_raised(writes=True)
    await proposer.propose(c.UpdateBackupSchedule(make_backup_spec()))
    assert await is_raised(writes=True)
    await proposer.propose(c.DeleteBackupSchedule("nightly"))
    assert not await is_raised(0)
