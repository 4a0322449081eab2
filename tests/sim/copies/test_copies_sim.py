"""Tests a replicated database under constant writes, while machines, daemons, connections and leaders fail at random.

- Only the container with the volume's present data answers clients. The exception is a person's order to promote the
  copy of a writer without a fence.
- A failover takes a whole round, of one instant. It loses no more than it reports, and if automatic, no more lag than
  `max_loss`. The old data is kept.
- A handover loses nothing.
- When all faults have ended, the database answers again and has its copies.

Other histories have one fault that lasts. The trouble of the leader or of another node, or a short stall, neither
fences nor replaces the database. Whatever ends the writer, the database answers again without a person.
"""

import os
import random
from collections import Counter
from contextlib import suppress

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.errors import ConsensusError
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.volume import Volume
from consensus.model.volume_copies import copy_id
from consensus.model.volume_group import StoragePoolReport, VolumePolicy
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import find_replication_policy, find_volume_group
from hivemind.orchestrator.apps import replicas
from hivemind.orchestrator.nodes import rescheduling
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.volumes import writer_leases
from runtime.volumes.fence.networks import FencedNetworks
from runtime.volumes.mirrors.promises import MirrorPromises
from tests.consensus.making import Feed, spec
from tests.sim.copies.machine import RESTART_LEASE_S, Machine, Row, run_inline
from tests.sim.copies.network import WALL_START_S, LeaderProposer, Member, Network

VOLUMES = ("data", "wal")
WRITE_EVERY_S = 0.4
FOUND_FAULTS = (365, 450)
"""In these histories, a handover ended while the container of a forgotten task still wrote."""
FAULTS = (
    *("power", "power", "all power", "kill", "restart", "freeze", "freeze", "cut", "cut", "link", "link"),
    *("election", "slow leader", "disk"),
)
LOSSES = ("power", "kill", "restart", "freeze", "cut", "disk")
ORDERS = ("drain", "move", "promote", "policy", "update")


class World:
    machine_type = Machine

    def __init__(self, seed, nursery):
        self.rng = rng = random.Random(seed)
        self.seen = Counter()
        self.excused = set()
        self.answered_s, self.answered_by = -1.0, ""
        self._nursery = nursery
        feed = Feed()
        names = feed.add_nodes(rng.choice([3, 3, 5]))
        feed.accepted(*(c.ReportPool(StoragePoolReport(node_id=name, kind="file")) for name in names))
        policy = VolumePolicy(volume="", copies=rng.choice([2, 2, 3]), max_loss_s=rng.choice([4.0, 60.0, 60.0]))
        feed.accepted(c.CreateVolume(Volume(name="data", created_at_s=1.0), policy=policy))
        feed.accepted(c.DeployApp(self._make_spec()))
        self.network = network = Network(rng, feed.fsm, self._check_commit)
        network.machines = self.machines = {name: self.machine_type(name, network, nursery) for name in names}

    def _make_spec(self):
        return spec("db", volumes=[VolumeMount(name, f"/{name}") for name in VOLUMES])

    @property
    def state(self):
        return self.network.fsm.state

    @property
    def group(self):
        return find_volume_group(self.state, "data")

    async def begin(self):
        for machine in self.machines.values():
            await machine.start()
        for task in (self.network.hold_elections, self._orchestrate, self._write):
            self._nursery.start_soon(task)
        await self._wait_until_healthy()

    async def run(self):
        self.network.is_calm = False
        async with trio.open_nursery() as faults:
            for _ in range(self.rng.randint(2, 7)):
                faults.start_soon(self._inject_random_fault)
                await trio.sleep(self.rng.choice([0.2, 2, 8, 20]) * self.rng.uniform(0.5, 1.5))
        await self._wait_until_healthy()

    async def run_harmless_fault(self):
        await trio.sleep(self.rng.uniform(15, 20))
        writer = self.machines[self.group.writer]
        other = self.rng.choice([name for name in self.machines if name != writer.name])
        kind, name, length_s = self.rng.choice(
            [("slow leader", other, 60), ("election", other, 20), ("freeze", writer.name, 7)]
            + [(kind, other, 60) for kind in LOSSES]
        )
        before, until_s = dict(writer.containers), trio.current_time() + length_s + 20
        self._nursery.start_soon(self._inject_fault, kind, name, length_s, 0)
        while trio.current_time() < until_s:
            await trio.sleep(0.1)
            assert writer.containers == before, f"{kind} of {name} has replaced the database"
            assert all(writer.fences[each.pid].is_open for each in before.values()), f"{kind} of {name} has fenced it"

    async def run_loss_of_writer(self):
        self.network.commit(c.SetVolumePolicy(replace(find_replication_policy(self.state, "data"), max_loss_s=60.0)))
        await trio.sleep(self.rng.uniform(15, 20))
        writer, kind = self.group.writer, self.rng.choice([*LOSSES, "all power"])
        if kind == "all power":
            for machine in self.machines.values():
                machine.power_off()
            await trio.sleep(self.rng.uniform(30, 600))
            for name in sorted(self.machines.keys() - {writer}):
                await self.machines[name].start()
        else:
            self._nursery.start_soon(self._inject_fault, kind, writer, 1000, 0)
        until_s = trio.current_time() + 30 + RESTART_LEASE_S * (kind == "restart")
        while self.answered_by == writer:
            wait_s = 0.0 if self.group.writer == writer else self._count_wait_for_copy_s()
            assert trio.current_time() < until_s + wait_s, f"{kind} of the writer needs a person: {self.group}"
            await trio.sleep(0.5)

    def _count_wait_for_copy_s(self):
        """Return how long a new writer may wait for another copy before it answers."""
        return 0.0

    async def _wait_until_healthy(self):
        self.network.is_calm, began_s = True, trio.current_time()
        while not (self._is_healthy() and self.answered_s > began_s):
            assert trio.current_time() < began_s + 120, f"the database does not recover: {self.group}"
            await trio.sleep(1)

    def _is_healthy(self):
        group, policy = self.group, find_replication_policy(self.state, "data")
        if group is None or group.volumes != list(VOLUMES) or group.failover or group.handover or group.long_lease_s:
            return False
        is_copied = [mirror.current for mirror in group.mirrors] == [True] * (policy.copies - 1)
        return is_copied and group.fence == ("armed" if policy.failover == "auto" else "off")

    # -- the rest of the leader

    async def _orchestrate(self):
        silent_s, network, planned = {}, self.network, None
        while True:
            await trio.sleep(0.5)
            member = network.leader and self.machines[network.leader].member
            if not member or not member.truly_leads:
                silent_s.clear()
                continue
            state, commands = member.state, []
            for name, node in state.nodes.items():
                silent_s[name] = 0 if network.reaches(member.node_id, name) else silent_s.get(name, 0) + 0.5
                status = NodeStatus.LOST if silent_s[name] >= 2 else node.status if silent_s[name] else NodeStatus.READY
                if status is not node.status:
                    commands.append(c.SetNodeStatus(node_id=name, expected=node.status, status=status))
            if state is not planned:
                planned = state
                commands += rescheduling.plan(state, WALL_START_S + trio.current_time())
                commands += [*replicas.plan(state, ["db"]), *placement.plan(state, NodeLoadAndCoordinates())]
            for command in commands:
                planned = None
                with suppress(ConsensusError):
                    await LeaderProposer(member).propose(command, timeout_s=2)

    # -- faults and orders

    async def _inject_random_fault(self):
        rng, network, group = self.rng, self.network, self.group
        name = rng.choice([group.writer, group.writer, network.leader, *group.mirror_ids[:1], *list(self.machines)[:1]])
        length_s = rng.choice([1, 6, 11, 14, 25, 45]) * rng.uniform(0.8, 1.2)
        await self._inject_fault(
            rng.choice([*FAULTS, *ORDERS]), name, length_s, rng.randint(0, len(self.machines) // 2 - 1)
        )

    async def _inject_fault(self, kind, name, length_s, companions):
        """`companions`: how many machines a cut leaves on the side of `name`."""
        rng, network = self.rng, self.network
        machine, others = self.machines[name], [each for each in self.machines if each != name]
        self.seen[kind] += 1
        if kind in ("power", "all power", "kill", "restart"):
            struck = list(self.machines.values()) if kind == "all power" else [machine]
            for each in struck:
                if kind == "restart":
                    await each.announce_restart()
                else:
                    each.kill() if kind == "kill" else each.power_off()
            for each in rng.sample(struck, len(struck)):
                await trio.sleep(length_s / len(struck))
                await each.start()
        elif kind == "freeze":
            machine.set_frozen(True)
            await trio.sleep(length_s)
            machine.set_frozen(False)
        elif kind in ("cut", "link"):
            side = [name, *rng.sample(others, companions)]
            rest = [each for each in others if each not in side]
            cuts = {frozenset((one, other)) for one in side for other in (rest if kind == "cut" else rest[:1])}
            network.cuts |= cuts
            network.changed.notify()
            await trio.sleep(length_s)
            network.cuts -= cuts
            network.changed.notify()
        elif kind == "disk":
            machine.set_pool_failed(True)
            await trio.sleep(length_s)
            machine.set_pool_failed(False)
        elif kind == "slow leader":
            network.is_leader_slow = True
            await trio.sleep(length_s)
            network.is_leader_slow = False
        elif kind == "election":
            network.elect()
        else:
            await self._send_admin_command(kind, name, length_s)

    async def _send_admin_command(self, kind, name, length_s):
        network, policy = self.network, find_replication_policy(self.state, "data")
        await network.changed.wait_for(lambda: network.has_majority(network.leader))
        if kind == "drain":
            network.commit(c.SetMaintenance(name, enable=True, drain=True))
            await trio.sleep(length_s)
            network.commit(c.SetMaintenance(name, enable=False))
        elif kind == "move":
            network.commit(c.BeginHandover("data", self.rng.choice(list(self.machines))))
        elif kind == "promote":
            await trio.sleep(length_s / 4)
            network.commit(c.PromoteCopy("data"))
        elif kind == "update":
            network.commit(c.RemoveTasks(sorted(self.state.tasks)))
        else:
            failover, copies = self.rng.choice(["auto", "manual"]), self.rng.choice([2, 3])
            network.commit(c.SetVolumePolicy(replace(policy, failover=failover, copies=copies)))
            await trio.sleep(length_s / 4)
            network.commit(c.SetVolumePolicy(policy))

    # -- checks

    async def _write(self):
        """Each database writes a row to both of its volumes, and answers a client on its own machine if it can."""
        while True:
            await trio.sleep(WRITE_EVERY_S)
            for machine in self.machines.values():
                for container in (each for each in machine.containers.values() if each.writes):
                    answers = machine.fences[container.pid].is_open
                    for name in container.writes:
                        machine.disk[name] = Row(trio.current_time(), answers, machine.disk[name])
                    if answers and self.excused.isdisjoint(container.writes):
                        live = {self._find_data(self.state, name)[1] for name in VOLUMES}
                        assert container.writes == live, f"a former writer answers on {machine.name}"
                        self.answered_s, self.answered_by = trio.current_time(), machine.name

    def _find_data(self, state, volume):
        node_id = state.volumes[volume].node_id
        return self.machines[node_id], find_live_copy(state, volume, node_id).engine_name

    def _check_commit(self, command, before):
        if not isinstance(command, c.FinishFailover | c.FinishHandover):
            return
        group = before.volume_groups[command.group]
        heads = []
        for volume in group.volumes:
            (old_machine, old), (machine, new) = self._find_data(before, volume), self._find_data(self.state, volume)
            former, head = old_machine.disk[old], machine.disk[new]
            heads.append(head and head.at_s)
            if isinstance(command, c.FinishHandover):
                assert head is former, "a handover has lost rows"
                continue
            assert copy_id(old) in self.state.kept_copies
            if command.ordered and group.fence != "armed":
                self.excused.add(old)
            self._check_loss(command, former, head)
        assert len(set(heads)) == 1, "the volumes are of different instants"
        self.seen["handover" if isinstance(command, c.FinishHandover) else f"failover, ordered: {command.ordered}"] += 1

    def _check_loss(self, command, former, head):
        promotion, kept = command.promotion, set(head.list_all() if head else ())
        lost = [row for row in (former.list_all() if former else ()) if row not in kept and row.is_acknowledged]
        data_at_s = promotion.data_at_s - WALL_START_S
        if command.ordered:
            return
        assert promotion.lag_s <= find_replication_policy(self.state, "data").max_loss_s
        assert all(data_at_s <= row.at_s <= data_at_s + promotion.most_lost_s for row in lost), "more was lost"
        self.seen["rows lost"] += len(lost)


def run_history(seed, monkeypatch, history=World.run, world_type=World):
    """Run one history, and return what has happened in it."""

    async def main():
        async with trio.open_nursery() as nursery:
            world = world_type(seed, nursery)
            await world.begin()
            await history(world)
            nursery.cancel_scope.cancel()
        return world.seen

    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    monkeypatch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr("trio._core._run._r", random.Random(seed))
    try:
        return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    except BaseException as error:
        error.add_note(f"seed {seed}")
        raise


@pytest.mark.slow
def test_only_one_writer_serves_and_losses_match_the_reports(monkeypatch):
    seen = sum((run_history(seed, monkeypatch) for seed in (*range(25), *FOUND_FAULTS)), Counter())
    assert seen["failover, ordered: False"]
    assert seen["handover"]


@pytest.mark.slow
@pytest.mark.parametrize("runs", [6, pytest.param(1000, marks=pytest.mark.soak)])
@pytest.mark.parametrize("history", [World.run_harmless_fault, World.run_loss_of_writer])
def test_a_single_persistent_fault_causes_a_failover_only_if_the_writer_is_lost(monkeypatch, history, runs):
    seen = sum((run_history(seed, monkeypatch, history) for seed in range(runs)), Counter())
    assert bool(seen["failover, ordered: False"]) == (history is World.run_loss_of_writer)


@pytest.mark.soak
def test_the_invariants_hold_in_thousands_of_histories(monkeypatch):
    first, runs = int(os.environ.get("HIVEMIND_COPIES_SEED", "0")), int(os.environ.get("HIVEMIND_COPIES_RUNS", "2000"))
    seen = sum((run_history(seed, monkeypatch) for seed in range(first, first + runs)), Counter())
    print(f"\n{runs} histories: {dict(sorted(seen.items()))}")
    assert seen["failover, ordered: True"]


def forget_earlier_terms(monkeypatch):
    init = writer_leases.WriterLeases.__init__
    monkeypatch.setattr(writer_leases.WriterLeases, "__init__", lambda self, began_s: init(self, -1000.0))


def skip_confirmation(monkeypatch):
    async def read_barrier(self, *, timeout_s):
        return self.index

    monkeypatch.setattr(Member, "read_barrier", read_barrier)


def forget_promises(monkeypatch):
    monkeypatch.setattr(MirrorPromises, "_get_promise_remaining_s", lambda self, key: -1000.0)


def start_timers_after_the_response(monkeypatch):
    finish = FencedNetworks.finish

    def finish_late(self, renewal, grants, armed, now_s):
        finish(self, self.begin(renewal.length_s, now_s), grants, armed, now_s)

    monkeypatch.setattr(FencedNetworks, "finish", finish_late)


@pytest.mark.slow
@pytest.mark.parametrize(
    "spoil",
    [
        forget_earlier_terms,
        pytest.param(skip_confirmation, marks=pytest.mark.soak),
        pytest.param(forget_promises, marks=pytest.mark.soak),
        pytest.param(start_timers_after_the_response, marks=pytest.mark.soak),
    ],
)
@pytest.mark.timeout(3600)
def test_the_simulation_detects_a_broken_lease(spoil, monkeypatch):
    spoil(monkeypatch)
    with pytest.raises(BaseExceptionGroup) as raised:
        [run_history(seed, monkeypatch) for seed in range(3000)]
    assert raised.group_contains(AssertionError, match="a former writer answers|more was lost")
