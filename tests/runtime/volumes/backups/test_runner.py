"""Tests that a node runs each scheduled backup once and reports the result."""

from typing import Any

import pytest
import trio
import trio.testing

from consensus import commands as c
from consensus.log.errors import Unavailable
from consensus.model.backup import BackupRun, BackupSchedule
from consensus.model.volume import Volume
from consensus.replica.proposer import RaftlessTestProposer
from consensus.replica.state_machine import StateMachine
from runtime.stores.store import StoredBackup, StoreError
from runtime.volumes.backups.runner import SLOT_WAIT_S, BackupRunner
from runtime.volumes.backups.volume_backups import FinishedBackup
from tests.consensus.apply.test_volume_backup import feed_with, make_backup_spec
from tests.support.contained import record_failures


class FakeBackups:
    """Backups that finish when `go` is set."""

    def __init__(self) -> None:
        self.go = trio.Event()
        self.begun: list[tuple[str, int]] = []
        self.ended: list[str] = []
        self.error: Exception | None = None

    async def make(self, schedule: BackupSchedule, run: BackupRun, stderr: object) -> FinishedBackup:
        self.begun.append((schedule.name, run.number))
        try:
            await self.go.wait()
        except trio.Cancelled:
            self.ended.append("cancelled")
            raise
        if self.error is not None:
            raise self.error
        self.ended.append("done")
        return FinishedBackup(stored=f"b{run.number}", size_bytes=5, deleted=0)

    async def verify(self, schedule: str) -> StoredBackup:
        self.begun.append((schedule, 0))
        await self.go.wait()
        return StoredBackup("b", 5)


class FlakyProposer:
    """A proposer that finds no leader at first."""

    def __init__(self, fsm: StateMachine) -> None:
        self._inner = RaftlessTestProposer(fsm, now_s=lambda: 5000.0)
        self.failures = 0

    async def propose(self, command: Any, **more: Any) -> Any:
        if self.failures:
            self.failures -= 1
            raise Unavailable("no leader")
        return await self._inner.propose(command, **more)


@pytest.fixture
async def runner_setup(nursery: trio.Nursery) -> Any:
    feed = feed_with(make_backup_spec(), make_backup_spec("elsewhere", volume="data"))
    played, proposer = FakeBackups(), FlakyProposer(feed.fsm)

    async def caught_up() -> None:
        await trio.lowlevel.checkpoint()

    def keeper() -> BackupRunner:
        made: Any = played
        given: Any = proposer
        return BackupRunner("n1", feed.fsm, given, made, caught_up)

    with record_failures():
        nursery.start_soon(keeper().run)
    return feed, played, proposer, keeper


async def wait_until_idle() -> None:
    with trio.fail_after(2):
        await trio.testing.wait_all_tasks_blocked(0.01)


async def test_a_node_runs_its_backups_once_and_reports_until_accepted(runner_setup: Any, autojump_clock: Any) -> None:
    feed, played, proposer, _ = runner_setup
    await proposer.propose(c.TriggerBackup("nightly"))
    await wait_until_idle()
    await proposer.propose(c.CreateBackupSchedule(make_backup_spec("third")))
    await wait_until_idle()
    assert played.begun == [("nightly", 1)]
    proposer.failures = 3
    played.go.set()
    await trio.sleep(30)
    row = feed.state.backup_schedules["nightly"]
    assert (row.running, row.last.stored, row.last_good) == (None, "b1", row.last)


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (StoreError("no room in the store"), "no room in the store"),
        (ExceptionGroup("", [KeyError("ETag")]), "unexpected error: ExceptionGroup('', [KeyError('ETag')])"),
    ],
)
async def test_a_failure_is_reported_and_the_daemon_continues(runner_setup: Any, error: Exception, text: str) -> None:
    feed, played, proposer, _ = runner_setup
    played.error = error
    played.go.set()
    await proposer.propose(c.TriggerBackup("nightly"))
    await wait_until_idle()
    assert feed.state.backup_schedules["nightly"].last.error == text


@pytest.mark.parametrize("given_up", [c.DeleteBackupSchedule("nightly"), c.EndBackup("nightly", 1, error="lost")])
async def test_a_backup_that_the_cluster_gave_up_is_cancelled(runner_setup: Any, given_up: c.AnyCommand) -> None:
    _, played, proposer, _ = runner_setup
    await proposer.propose(c.TriggerBackup("nightly"))
    await wait_until_idle()
    await proposer.propose(given_up)
    await wait_until_idle()
    assert played.ended == ["cancelled"]


async def test_a_backup_fails_after_its_timeout(runner_setup: Any, autojump_clock: Any) -> None:
    feed, played, proposer, _ = runner_setup
    await proposer.propose(c.UpdateBackupSchedule(make_backup_spec(timeout="10m")))
    await proposer.propose(c.TriggerBackup("nightly"))
    await trio.sleep(601)
    assert feed.state.backup_schedules["nightly"].last.error == "not finished within 10m"
    assert played.ended == ["cancelled"]


async def test_a_restarted_daemon_starts_its_backups_again(runner_setup: Any, nursery: trio.Nursery) -> None:
    _, played, proposer, keeper = runner_setup
    await proposer.propose(c.TriggerBackup("nightly"))
    await wait_until_idle()
    nursery.start_soon(keeper().run)
    await wait_until_idle()
    assert played.begun == [("nightly", 1)] * 2


async def add_schedules(proposer: FlakyProposer, names: str, **options: Any) -> None:
    for name in names:
        await proposer.propose(c.CreateVolume(Volume(name=name, created_at_s=1.0, node_id="n1")))
        await proposer.propose(c.CreateBackupSchedule(make_backup_spec(name, volume=name, **options)))


async def test_runs_are_serialized_and_a_hanging_one_does_not_block_all(runner_setup: Any, autojump_clock: Any) -> None:
    feed, played, proposer, _ = runner_setup
    await add_schedules(proposer, "abcd")
    for command in (c.TriggerBackup("a"), c.BeginVerification("b"), c.TriggerBackup("c"), c.BeginVerification("d")):
        await proposer.propose(command)
        await trio.sleep(1)
    await trio.sleep(SLOT_WAIT_S - 10)
    assert played.begun == [("a", 1)]
    await trio.sleep(3600)
    assert played.begun == [("a", 1), ("b", 0)]
    played.go.set()
    await trio.sleep(1)
    rows = [feed.state.backup_schedules[name] for name in "abcd"]
    assert [(row.last or row.last_verification).error for row in rows] == [""] * 4


async def test_a_run_that_gets_no_slot_reports_it(runner_setup: Any, autojump_clock: Any) -> None:
    feed, played, proposer, _ = runner_setup
    await add_schedules(proposer, "a")
    await add_schedules(proposer, "bc", timeout="1m")
    await proposer.propose(c.UpdateBackupSchedule(make_backup_spec("b", volume="b", timeout="2m")))
    for name, pause_s in zip("abc", (1, 50, 100), strict=True):
        await proposer.propose(c.TriggerBackup(name))
        await trio.sleep(pause_s)
    assert played.begun == [("a", 1), ("b", 1)], "a short timeout shortens the wait for a spare slot"
    assert feed.state.backup_schedules["c"].last.error.startswith("not started within 1m: node n1 was busy")


@pytest.mark.parametrize(("crashes", "pause_s"), [(1, 10), (3, 300), (50, 3600)])
async def test_interrupted_runs_back_off_after_crashes(
    nursery: trio.Nursery, autojump_clock: Any, crashes: int, pause_s: float
) -> None:
    feed, played = feed_with(), FakeBackups()
    proposer: Any = FlakyProposer(feed.fsm)
    await add_schedules(proposer, "abc")
    feed.accepted(c.TriggerBackup("a"), c.BeginVerification("b"))
    played.go.set()
    nursery.start_soon(BackupRunner("n1", feed.fsm, proposer, played, trio.lowlevel.checkpoint, crashes=crashes).run)
    await trio.sleep(1)
    await proposer.propose(c.TriggerBackup("c"))
    await trio.sleep(pause_s - 2)
    assert played.begun == [("c", 1)], "a new run does not wait"
    await trio.sleep(2)
    assert sorted(played.begun) == [("a", 1), ("b", 0), ("c", 1)]
