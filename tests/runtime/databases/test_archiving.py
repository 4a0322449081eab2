"""Tests that a WAL archive's status and alert reflect the age of the oldest unarchived commit."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from consensus import commands
from consensus.model.alert import AlertKind
from consensus.model.backup import BackupSpec, S3Target
from consensus.model.database import DataFacts
from runtime.backups.repository_archive import open_archive
from runtime.databases.archiving import MAX_ARCHIVE_LAG_S, ArchiverManager
from runtime.volumes.backups.naming_and_retention import make_backup_name
from tests.api.copied_volumes import CopyWorld, mount
from tests.runtime.databases.simulated_archive import Bucket, SlowStore, TimedServer, make_backups, run_threads_inline
from tests.runtime.databases.test_wal_archiver import OWNER

pytestmark = pytest.mark.slow
NOTICED_S = 10
"""The archiver looks for commits every 5 s, and the alert is checked every 2 s."""


class Site:
    def __init__(self, world, data):
        self.world, self.data, self.bucket, self.server = world, data, Bucket(), TimedServer()
        self.has_session, self._session = True, trio.CancelScope()
        backups = make_backups(partial(SlowStore, self.bucket))
        self.archiving = ArchiverManager(
            "db",
            world.fsm.state.apps["db"].spec,
            node_id="node-1",
            fsm=world.fsm,
            proposer=world.proposer,
            open_archive=lambda *names: open_archive(backups, None, world.fsm.state, *names),
            get_problem=lambda: "" if self.has_session else "the login has failed",
        )

    @property
    def status(self):
        return self.archiving.status["nightly"]

    @property
    def is_reported(self):
        state = self.world.fsm.state
        has_alert = AlertKind.ARCHIVE_LATE.get_lifecycle_id("db") in state.alerts
        assert has_alert == ("nightly" in state.databases["db"].late_archives)
        return has_alert

    async def keep_sessions(self):
        while True:
            with trio.CancelScope() as self._session:
                if self.has_session:
                    await self.archiving.run_archivers(self.server, self.data, lambda: self.data)
            await trio.sleep(1)

    async def lose_sessions(self):
        while True:
            self._session.cancel()
            await trio.sleep(20)

    async def end_backup(self):
        about = {"compression": "zstd", "sealed": False, "owner": OWNER, "line": self.data.line}
        name, moment = make_backup_name("data", began_s=0, number=1, **about), await self.server.read_wal_clock()
        self.bucket.objects[""][name] = b""
        self.archiving.archivers["nightly"].register_base_backup(moment, moment, 1)
        await self.world.do(commands.EndBackup(name="nightly", number=1, stored=name))


@asynccontextmanager
async def open_site(monkeypatch, *, backup_s=10):
    run_threads_inline(monkeypatch)
    world = await CopyWorld().start()
    await world.fill("data", pooled=True)
    await world.deploy("db", replicas=1, image="postgres:15", database="postgres", volumes=mount("data"))
    data = DataFacts(volume="data", major=15, line=world.fsm.state.live_copies["data@node-1"].line, superuser="pg")
    await world.do(commands.ReportDatabase("db", "node-1", data))
    spec = BackupSpec(name="nightly", volume="data", schedule="@daily", target=S3Target(bucket="store"))
    await world.do(commands.CreateBackupSchedule(spec))
    site = Site(world, data)
    async with trio.open_nursery() as site.nursery:
        site.nursery.start_soon(site.keep_sessions)
        site.nursery.start_soon(site.archiving.run_late_archive_alerts)
        await trio.sleep(backup_s)
        assert not site.is_reported
        await site.end_backup()
        await trio.sleep(NOTICED_S)
        assert (site.status.until_s is not None, site.is_reported) == (True, False)
        yield site
        site.nursery.cancel_scope.cancel()


@pytest.mark.parametrize("loses_sessions", [False, True])
@pytest.mark.parametrize("fault", ["hanging", "failing", "no session"])
async def test_the_lag_is_that_of_the_oldest_commit(autojump_clock, monkeypatch, fault, loses_sessions):
    async with open_site(monkeypatch) as site:
        site.bucket.mode, site.has_session = ("up", False) if fault == "no session" else (fault, True)
        if fault == "no session":
            site._session.cancel()
        if loses_sessions:
            site.nursery.start_soon(site.lose_sessions)
        site.nursery.start_soon(site.server.keep_committing)
        for _ in range(40):
            await trio.sleep(5)
            true_s = site.server.measure_lag_s()
            assert true_s <= site.status.lag_s + 0.5 < true_s + NOTICED_S
            if abs(true_s - MAX_ARCHIVE_LAG_S) > NOTICED_S:
                assert site.is_reported == (true_s > MAX_ARCHIVE_LAG_S)
        assert site.is_reported
        if fault == "hanging" and not loses_sessions:
            assert site.status.pending_bytes >= 10 * MAX_ARCHIVE_LAG_S

        site.bucket.mode, site.has_session = "up", True
        await trio.sleep(45)
        assert not site.is_reported


async def test_the_archive_is_lagging_without_a_usable_base_backup(autojump_clock, monkeypatch):
    async with open_site(monkeypatch) as site:
        site.has_session = False  # The archiver goes on, and only the problem is there.
        await trio.sleep(MAX_ARCHIVE_LAG_S + NOTICED_S)
        assert (bool(site.archiving.archivers), bool(site.status.problem), site.is_reported) == (True, True, True)


async def test_without_commits_a_hanging_target_has_no_lag(autojump_clock, monkeypatch):
    async with open_site(monkeypatch) as site:
        site.bucket.mode = "hanging"
        await trio.sleep(2 * MAX_ARCHIVE_LAG_S)
        assert (site.status.lag_s < NOTICED_S, site.is_reported) == (True, False)


async def test_a_long_first_base_backup_does_not_count_as_lag(autojump_clock, monkeypatch):
    async with open_site(monkeypatch, backup_s=3 * MAX_ARCHIVE_LAG_S) as site:
        assert site.status.lag_s < NOTICED_S
