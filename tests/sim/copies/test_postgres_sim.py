"""Tests `database: postgres` with the histories of `test_copies_sim`, in both modes of `without_copy`.

- Neither a move, nor a failover that no person has ordered, loses an acknowledged commit.
- Only the server with the volume's present data acknowledges commits.
- With `wait`, each acknowledged commit is on a second machine.
- With `continue`, commits go on while the daemon cannot log in.
- When all faults have ended, commits go on, and a copy confirms them.
"""

import os
from collections import Counter
from itertools import count

import pytest
import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.apply import draft, volume_writer_change
from consensus.model.volume_settings import VolumeSettings
from consensus.queries.volumes.databases import find_synchronous_standby_node
from consensus.queries.volumes.volume_groups import find_replication_policy
from hivemind.orchestrator.volumes import failover
from runtime.databases import sync_replication, sync_replication_fallback
from runtime.databases.sync_replication import SyncReplication
from tests.sim.copies.postgres import DatabaseMachine, Settings
from tests.sim.copies.test_copies_sim import LOSSES, VOLUMES, WRITE_EVERY_S, World, run_history


class _AllBut:
    def __init__(self, names):
        self._names = names

    def __contains__(self, name):
        return name not in self._names


class DatabaseWorld(World):
    machine_type = DatabaseMachine

    def __init__(self, seed, nursery):
        self.without_copy = ("continue", "wait")[seed % 2]
        self.acknowledged = set()
        self._has_begun = False
        super().__init__(seed, nursery)
        self.settings = Settings()
        for machine in self.machines.values():
            machine.settings = self.settings

    def _make_spec(self):
        return replace(super()._make_spec(), database="postgres", without_copy=self.without_copy)

    @property
    def confirmer(self):
        return find_synchronous_standby_node(self.state, self.state.databases["db"])

    @property
    def stream(self):
        return self.state.databases["db"].stream

    async def begin(self):
        await super().begin()
        self._has_begun = True

    def _is_healthy(self):
        return super()._is_healthy() and bool(self.confirmer)

    def _count_wait_for_copy_s(self):
        # With two copies, the only other one is on the lost machine, and is replaced after this time.
        is_waiting = self.without_copy == "wait" and find_replication_policy(self.state, "data").copies == 2
        return VolumeSettings().replace_after_s if is_waiting else 0.0

    async def _wait_for(self, condition, limit_s=60):
        with trio.move_on_after(limit_s):
            await self.network.changed.wait_for(condition)

    # -- histories

    async def run_both_losses(self):
        """The confirming node fails, and the writer at some step of what follows."""
        rng, first, writer = self.rng, self.stream, self.group.writer
        self.network.is_calm = False
        async with trio.open_nursery() as faults:
            kind = rng.choice(["power", "power", "cut"])
            faults.start_soon(self._inject_fault, kind, first.node_id, rng.choice([1, 7, 12]), 0)
            step = rng.choice(["at once", "ended", "opened", "confirmed", "confirmed"])
            if step != "at once":
                await self._wait_for(lambda: self.stream != first)
            if step in ("opened", "confirmed"):
                await self._wait_for(lambda: self.stream and (step == "opened" or self.stream.is_confirmed))
            await trio.sleep(rng.choice([0, 0, 1, 6]) * rng.random())
            faults.start_soon(self._inject_fault, rng.choice(["power", *LOSSES]), writer, rng.choice([5, 45, 45]), 0)
        await self._wait_until_healthy()

    async def run_lost_login(self):
        """The daemon is locked out. The server may restart or lose its receiver, and then the writer may be lost."""
        rng, mirror, writer = self.rng, self.confirmer, self.group.writer
        self.settings.allows_login = False
        await trio.sleep(rng.choice([0, 3]))
        async with trio.open_nursery() as faults:
            if (trouble := rng.choice(["restart", "receiver", "none"])) == "restart":
                self.network.commit(c.RemoveTasks(sorted(self.state.tasks)))
            elif trouble == "receiver":
                faults.start_soon(self._inject_fault, "power", mirror, rng.choice([1, 12]), 0)
            if rng.random() < 0.3:
                await trio.sleep(30)
                assert not self.confirmer
                assert self.without_copy == "wait" or trio.current_time() - self.answered_s < 2, "commits are blocked"
                self.seen["without a login"] += 1
            else:
                self.network.is_calm = False
                faults.start_soon(self._inject_fault, rng.choice(LOSSES), writer, rng.choice([5, 45, 45]), 0)
        self.settings.allows_login = True
        await self._wait_until_healthy()

    async def run_unfit_replica(self):
        """The next replica has no WAL senders, and its machine dies just after it has begun to commit."""
        writer = self.machines[self.group.writer]
        self.network.commit(c.RemoveTasks(sorted(self.state.tasks)))
        former = {each.name for each in writer.containers.values()}
        self.settings.unfit_tasks = _AllBut(former)
        with trio.fail_after(60):
            while all(each.sends_wal for each in writer.list_servers()):  # noqa: ASYNC110
                await trio.sleep(0.05)
        writer.set_frozen(True)
        await trio.sleep(1)
        self.settings.unfit_tasks = ()
        writer.set_frozen(False)
        await self._inject_fault("power", writer.name, 45, 0)
        await self._wait_until_healthy()

    async def run_new_links(self):
        """A move begins and is cancelled, which replaces the links, while a round is to confirm a stream."""
        self.network.commit(c.OpenWalStream("db", self.group.writer, self.confirmer))
        mirror, [server] = self.machines[self.stream.node_id], self.machines[self.group.writer].list_servers()
        while server.connection is None or server.connection.stream != self.stream.id:  # noqa: ASYNC110
            await trio.sleep(0.01)
        mirror.set_frozen(True)
        await trio.sleep(1.3)
        self.network.commit(c.BeginHandover("data", self.stream.node_id))
        since_s = self.group.handover.since_s
        await trio.sleep(0.1)
        self.network.commit(c.CancelHandover("data", since_s, "cancelled"))
        await trio.sleep(0.1)
        mirror.set_frozen(False)
        await self._wait_until_healthy()

    async def run_slow_receivers(self):
        """Each receiver takes longer to start than commits wait for one that has stalled."""
        for machine in self.machines.values():
            machine.start_s = 8.0
        self.network.commit(c.OpenWalStream("db", self.group.writer))
        await self._wait_until_healthy()

    # -- checks

    async def _write(self):
        commits = count(1)
        while True:
            await trio.sleep(WRITE_EVERY_S)
            for machine in self.machines.values():
                for server in machine.list_servers():
                    self._acknowledge(machine, server, server.step(next(commits)))

    def _acknowledge(self, machine, server, commits):
        container = server.container
        if not (commits and machine.fences[container.pid].is_open and self.excused.isdisjoint(container.writes)):
            return
        live = {self._find_data(self.state, name)[1] for name in VOLUMES}
        assert container.writes == live, f"a former writer answers on {machine.name}"
        may_go_alone = self.without_copy == "continue" or not self._has_begun or not server.sends_wal
        assert server.followed or may_go_alone, "a commit has not waited"
        self.acknowledged.update(commits)
        self.answered_s, self.answered_by = trio.current_time(), machine.name
        self.seen["confirmed commits" if server.followed else "commits alone"] += len(commits)

    def _check_commit(self, command, before):
        if not isinstance(command, c.FinishFailover | c.FinishHandover):
            return
        machine, name = self._find_data(self.state, "data")
        lost = self.acknowledged - set(machine.disk[name].wal if machine.disk[name] else ())
        is_ordered = isinstance(command, c.FinishFailover) and command.ordered
        assert is_ordered or not lost, f"{type(command).__name__} has lost acknowledged commits"
        if isinstance(command, c.FinishFailover):
            is_lossless = self.group.lossless_databases == ("db",)
            assert not (is_lossless and lost), "a failover that has lost commits is reported as lossless"
            assert is_lossless or is_ordered, "a lossless failover is reported as having lost commits"
        self.acknowledged -= lost
        if is_ordered and before.volume_groups[command.group].fence != "armed":
            self.excused.add(self._find_data(before, "data")[1])
        self.seen["handover" if isinstance(command, c.FinishHandover) else f"failover, ordered: {is_ordered}"] += 1


def run_seeds(seeds, monkeypatch, history):
    return sum((run_history(seed, monkeypatch, history, DatabaseWorld) for seed in seeds), Counter())


@pytest.mark.slow
@pytest.mark.parametrize("history", [DatabaseWorld.run, DatabaseWorld.run_both_losses])
def test_no_acknowledged_commit_is_lost(monkeypatch, history):
    seen = run_seeds(range(6), monkeypatch, history)
    assert seen["failover, ordered: False"]
    assert seen["confirmed commits"] > seen["commits alone"] > 0


@pytest.mark.slow
def test_a_locked_out_daemon_neither_loses_nor_blocks_commits(monkeypatch):
    assert run_seeds(range(8), monkeypatch, DatabaseWorld.run_lost_login)["without a login"]


@pytest.mark.slow
def test_a_new_replica_does_not_inherit_synchronous_standby_status(monkeypatch):
    assert not run_seeds(range(2), monkeypatch, DatabaseWorld.run_unfit_replica)["failover, ordered: False"]


@pytest.mark.slow
def test_a_former_writer_does_not_feed_the_stream_of_its_successor(monkeypatch):
    """In this history, it hears of that stream while its server still runs."""
    assert run_seeds([826], monkeypatch, DatabaseWorld.run)["failover, ordered: False"]


@pytest.mark.slow
@pytest.mark.parametrize("runs", [4, pytest.param(300, marks=pytest.mark.soak)])
def test_a_database_with_a_synchronous_standby_fails_over_automatically(monkeypatch, runs):
    assert run_seeds(range(runs), monkeypatch, DatabaseWorld.run_loss_of_writer)["failover, ordered: False"] == runs


@pytest.mark.slow
@pytest.mark.parametrize("history", [DatabaseWorld.run_new_links, DatabaseWorld.run_slow_receivers])
def test_a_wal_stream_is_eventually_confirmed(monkeypatch, history):
    assert not run_seeds(range(4), monkeypatch, history)["failover, ordered: False"]


@pytest.mark.soak
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("history", [DatabaseWorld.run, DatabaseWorld.run_both_losses, DatabaseWorld.run_lost_login])
def test_no_acknowledged_commit_is_lost_in_thousands_of_histories(monkeypatch, history):
    first, runs = int(os.environ.get("HIVEMIND_COPIES_SEED", "0")), int(os.environ.get("HIVEMIND_COPIES_RUNS", "2000"))
    seen = run_seeds(range(first, first + runs), monkeypatch, history)
    print(f"\n{runs} histories: {dict(sorted(seen.items()))}")
    assert seen["failover, ordered: False"]


def drop_standby_before_the_record(monkeypatch):
    monkeypatch.setattr(sync_replication, "may_commit_despite_stale_stream", lambda *_: True)


def release_before_the_record(monkeypatch):
    monkeypatch.setattr(sync_replication_fallback, "may_commit_despite_stale_stream", lambda *_: True)


def trust_a_new_replica(monkeypatch):
    monkeypatch.setattr(draft, "invalidates_wal_stream", lambda *_: False)
    monkeypatch.setattr("runtime.volumes.fence.lease_renewer.must_report_before_starting", lambda *_: False)


def confirm_without_a_round(monkeypatch):
    async def deliver(self, stream):
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(SyncReplication, "_wait_for_sync_round", deliver)


def promote_any_mirror(monkeypatch):
    for module in (failover, volume_writer_change):
        monkeypatch.setattr(module, "explain_missing_writes", lambda *_: "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "history"),
    [
        (drop_standby_before_the_record, DatabaseWorld.run_loss_of_writer),
        (release_before_the_record, DatabaseWorld.run_lost_login),
        (trust_a_new_replica, DatabaseWorld.run_unfit_replica),
        (confirm_without_a_round, DatabaseWorld.run_both_losses),
        (promote_any_mirror, DatabaseWorld.run_both_losses),
    ],
)
def test_the_simulation_detects_a_wrong_order_of_steps(spoil, history, monkeypatch):
    spoil(monkeypatch)
    with pytest.raises(BaseExceptionGroup) as raised:
        run_seeds(range(0, 600, 2), monkeypatch, history)
    assert raised.group_contains(AssertionError, match="has lost acknowledged commits")
