"""Tests durable responses with the histories of `test_copies_sim`, in both modes of `without_copy`.

Clients write through the proxy of any node, however old its state, and some requests last longer than a failover. A
power cut also loses what was written since the last round.

- An acknowledged write is in the volume's present data, and stays there through moves and automatic failovers.
- It is on each mirror that the log names as in sync. With `wait`, it is on a second machine in any case.
- A move and the restart of a daemon fail no request.
- When all faults have ended, writes are acknowledged again, and all mirrors are in sync.
"""

import math
import os
from collections import Counter

import pytest
import trio
import trio.lowlevel
from msgspec.structs import replace

from consensus import commands as c
from consensus.apply import volume_writer_change
from consensus.model.alert import AlertKind
from consensus.model.app_spec import Port
from consensus.model.http_route import HttpRoute
from consensus.model.volume_settings import VolumeSettings
from consensus.queries.volumes.volume_groups import find_replication_policy
from hivemind.orchestrator.volumes import failover
from runtime.volumes.mirrors.barrier import NotConfirmed, ReplicationBarrier
from runtime.volumes.mirrors.in_sync import InSyncMirrors
from runtime.volumes.mirrors.promises import MirrorPromises
from tests.sim.copies.machine import Machine, Row
from tests.sim.copies.test_copies_sim import LOSSES, WRITE_EVERY_S, World, run_history

ALERT = AlertKind.RESPONSES_UNCONFIRMED.get_lifecycle_id("default")


class ProxyMachine(Machine):
    async def _write_groups(self, member):
        self.barrier = ReplicationBarrier(member, member, member.caught_up.wait)
        await member.caught_up.wait()
        member.nursery.start_soon(self.tickets.run)
        member.nursery.start_soon(self.barrier.run)
        await super()._write_groups(member)

    def power_off(self):
        if any(each.writes for each in self.containers.values()):
            self.disk |= self.synced
        super().power_off()


def contains(head, row):
    while head is not None and head.at_s > row.at_s:
        head = head.earlier
    return head is row


class DurableWorld(World):
    machine_type = ProxyMachine

    def __init__(self, seed, nursery):
        self.without_copy = ("continue", "wait")[seed % 2]
        self.acknowledged = []
        self._ordered_at = 0
        self._has_begun = False
        super().__init__(seed, nursery)

    def _make_spec(self):
        routes = [HttpRoute(domain="db.example.com", durable_responses=True)]
        return replace(super()._make_spec(), ports=[Port(80)], routes=routes, without_copy=self.without_copy)

    async def begin(self):
        await super().begin()
        self._has_begun = True

    def _is_healthy(self):
        return (
            super()._is_healthy()
            and self.group.in_sync_mirror_ids == self.group.mirror_ids
            and ALERT not in self.state.alerts
        )

    def _count_wait_for_copy_s(self):
        is_waiting = self.without_copy == "wait" and find_replication_policy(self.state, "data").copies == 2
        return 5 + VolumeSettings().replace_after_s * is_waiting

    # -- histories

    async def run_both_losses(self):
        """A mirror fails, and the writer at some step of what follows."""
        rng, group = self.rng, self.group
        self.network.is_calm = False
        async with trio.open_nursery() as faults:
            faults.start_soon(self._inject_fault, rng.choice(LOSSES), group.mirror_ids[0], rng.choice([1, 7, 14]), 0)
            version = group.in_sync_version + rng.randint(0, 2)
            with trio.move_on_after(40):
                await self.network.changed.wait_for(lambda: self.group.in_sync_version >= version)
            await trio.sleep(rng.choice([0, 1, 6]) * rng.random())
            faults.start_soon(self._inject_fault, rng.choice(LOSSES), group.writer, rng.choice([3, 45, 45]), 0)
        await self._wait_until_healthy()

    async def run_late_round(self):
        """The writer is cut off. It reaches its mirrors again just after one has prepared to take over."""
        network, group = self.network, self.group
        network.commit(c.SetVolumePolicy(replace(find_replication_policy(self.state, "data"), max_loss_s=60.0)))
        await trio.sleep(15)
        mirrors, began_s = [self.machines[name] for name in group.mirror_ids], trio.current_time()
        network.cuts = {frozenset((group.writer, other)) for other in self.machines if other != group.writer}
        network.changed.notify()
        with trio.fail_after(60):
            await network.changed.wait_for(lambda: self.group.failover)
            commit, delayed = network.commit, []

            def delay_finish(command):
                if not isinstance(command, c.FinishFailover):
                    return commit(command)
                delayed.append(command)
                return commit(replace(command, failover=-1))

            network.commit = delay_finish
            await network.changed.wait_for(lambda: delayed)
        assert any(each.intact_since_s > began_s for each in mirrors)
        network.cuts -= {frozenset((group.writer, each.name)) for each in mirrors if each.name != network.leader}
        await trio.sleep(8)
        network.commit, network.cuts = commit, set()
        commit(delayed[0])
        await self._wait_until_healthy()

    async def run_planned_work(self):
        await trio.sleep(15)
        self.network.commit(c.BeginHandover("data", self.group.mirror_ids[0]))
        await self._wait_until_healthy()
        await self._inject_fault("restart", self.group.writer, 1.5, 0)
        await trio.sleep(30)
        assert self.seen["handover"]
        assert not self.seen["failed"]

    async def run_loss_of_mirrors(self):
        for name in self.group.mirror_ids:
            self._nursery.start_soon(self._inject_fault, "disk", name, 25, 0)
        for name in self.machines.keys() - {self.group.writer, *self.group.mirror_ids}:
            self.network.commit(c.SetMaintenance(name, enable=True))
        await trio.sleep(20)
        continues = self.without_copy == "continue"
        assert (trio.current_time() - self.answered_s < 3) == continues
        assert not continues or (ALERT in self.state.alerts and not self.group.in_sync_mirror_ids)
        await trio.sleep(5)
        await self._wait_until_healthy()

    # -- clients and checks

    async def _write(self):
        while True:
            await trio.sleep(WRITE_EVERY_S)
            for machine in self.machines.values():
                for container in (each for each in machine.containers.values() if each.writes):
                    for name in container.writes:
                        machine.disk[name] = Row(trio.current_time(), False, machine.disk[name])
                    proxy = self.machines[self.rng.choice(list(self.machines))]
                    answers = machine.fences[container.pid].is_open and self.excused.isdisjoint(container.writes)
                    if answers and proxy.member is not None:
                        rows = [machine.disk[name] for name in container.writes]
                        proxy.member.nursery.start_soon(self._respond, proxy, proxy.member, machine, rows)

    async def _respond(self, proxy, member, writer, rows):
        await trio.sleep(self.rng.uniform(0, 30 if self.rng.random() < 0.1 else 0.05))
        await member.caught_up.wait()
        index = member.index
        try:
            await proxy.barrier.wait("default", rows[0].at_s)
        except NotConfirmed:
            self.seen["failed"] += 1
            return
        self.answered_s, self.answered_by = trio.current_time(), writer.name
        # An order to promote accepts losses, also at a node that has not heard of it.
        if self._has_begun and index >= self._ordered_at:
            self.seen["acknowledged"] += 1
            self._check_acknowledged(writer, rows)

    def _check_acknowledged(self, writer, rows):
        holders = {name for name, each in self.machines.items() if self._has_rows(each.held.values(), rows)}
        if self.without_copy == "wait":
            assert holders or self.group.writer != writer.name, "an acknowledged write is on one machine only"
        if self.group.in_sync_mirror_ids:
            assert holders >= set(self.group.in_sync_mirror_ids), (
                "an acknowledged write is missing on an in-sync mirror"
            )
        else:
            self.seen["acknowledged alone"] += 1
            # Only the app's own fsync protects such a write from a power cut.
            writer.synced = dict(writer.disk)
        self.acknowledged.append(rows)
        self._check_kept([rows])

    def _has_rows(self, rounds, rows):
        return all(any(contains(held.data, row) for held in rounds) for row in rows)

    def _check_kept(self, writes):
        places = [self._find_data(self.state, name) for name in self.group.volumes]
        for row in (row for rows in writes for row in rows):
            assert any(contains(machine.disk[name], row) for machine, name in places), "an acknowledged write is lost"

    def _check_commit(self, command, before):
        super()._check_commit(command, before)
        if isinstance(command, c.FinishFailover) and command.ordered and not self.group.kept_responses:
            self.acknowledged, self._ordered_at = [], self.network.fsm.index
        if isinstance(command, c.FinishFailover | c.FinishHandover):
            self._check_kept(self.acknowledged)


HISTORIES = (
    DurableWorld.run,
    DurableWorld.run_both_losses,
    DurableWorld.run_late_round,
    DurableWorld.run_loss_of_writer,
    DurableWorld.run_loss_of_mirrors,
    DurableWorld.run_planned_work,
)


def run_histories(seeds, monkeypatch, history):
    return sum((run_history(seed, monkeypatch, history, DurableWorld) for seed in seeds), Counter())


@pytest.mark.slow
@pytest.mark.parametrize("history", HISTORIES)
def test_no_acknowledged_write_is_lost(monkeypatch, history):
    assert run_histories(range(3), monkeypatch, history)["acknowledged"]


@pytest.mark.soak
@pytest.mark.parametrize("history", HISTORIES)
def test_no_acknowledged_write_is_lost_in_many_histories(monkeypatch, history):
    first, runs = int(os.environ.get("HIVEMIND_COPIES_SEED", "0")), int(os.environ.get("HIVEMIND_COPIES_RUNS", "500"))
    seen = run_histories(range(first, first + runs), monkeypatch, history)
    print(f"\n{runs} histories: {dict(sorted(seen.items()))}")
    assert seen["acknowledged"]


@pytest.mark.slow
@pytest.mark.parametrize("pause_s", [0.02, 2.0])
def test_concurrent_writes_share_transfers(monkeypatch, pause_s):
    """Clients pause for a random time up to `pause_s`. A message takes up to 20 ms."""
    transfer_s, receive, waits = 1.0, Machine._receive, {1: [], 16: []}

    async def receive_slowly(*arguments):
        await trio.sleep(transfer_s)
        return await receive(*arguments)

    async def write(world, proxy, found):
        while True:
            await trio.sleep(world.rng.uniform(0, pause_s))
            began_s = trio.current_time()
            await proxy.barrier.wait("default", began_s)
            found.append(trio.current_time() - began_s)

    async def measure(world):
        monkeypatch.setattr(Machine, "_receive", receive_slowly)
        world._respond = lambda *_: world.network.delay()
        await trio.sleep(35)
        for count, found in waits.items():
            with trio.move_on_after(30):
                async with trio.open_nursery() as clients:
                    for proxy in world.rng.choices(list(world.machines.values()), k=count):
                        clients.start_soon(write, world, proxy, found)

    run_histories([0], monkeypatch, measure)
    assert len(waits[16]) >= 8 * len(waits[1]) > 0
    assert max(waits[16]) <= 2 * (transfer_s + 0.06) + 0.12


def promote_any_mirror(monkeypatch):
    for module in (failover, volume_writer_change):
        monkeypatch.setattr(module, "explain_missing_writes", lambda *_: "")


def continue_without_record(monkeypatch):
    record = InSyncMirrors._propose_in_sync_set

    async def record_or_not(self, group, node_ids):
        await record(self, group, node_ids)
        return True

    monkeypatch.setattr(InSyncMirrors, "_propose_in_sync_set", record_or_not)


def confirm_during_failover(monkeypatch):
    monkeypatch.setattr(MirrorPromises, "is_certain_no_failover_began", lambda *_: True)


def ignore_change_of_writer(monkeypatch):
    wait = ReplicationBarrier.wait
    monkeypatch.setattr(ReplicationBarrier, "wait", lambda self, namespace, _: wait(self, namespace, math.inf))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "history"),
    [
        (promote_any_mirror, DurableWorld.run_both_losses),
        (continue_without_record, DurableWorld.run_late_round),
        (confirm_during_failover, DurableWorld.run_late_round),
        (ignore_change_of_writer, DurableWorld.run_late_round),
    ],
)
def test_the_simulation_detects_a_broken_protocol(spoil, history, monkeypatch):
    spoil(monkeypatch)
    with pytest.raises(BaseExceptionGroup) as raised:
        run_histories(range(0, 100, 2), monkeypatch, history)
    assert raised.group_contains(AssertionError, match="an acknowledged write")
