"""A machine: its disk, its containers with their fences, and a daemon that may be killed or frozen at any step.

The keepers of groups and fences, the steps of a handover and the uses of volumes are the product's. The agent and the
transfer of rounds are models; the real transfer is tested on btrfs in tests/runtime/volumes/mirrors.
"""

import math
from collections import Counter
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from types import SimpleNamespace

import trio

from consensus import commands as c
from consensus.log.errors import ConsensusError, OutcomeUnknown
from consensus.model.node import NodeStatus
from consensus.model.task import NETWORK_HOLDER
from consensus.model.volume_copies import CopyName
from consensus.model.volume_group import SYNC_INTERVAL_S, Mirror, StoragePoolReport
from consensus.queries.volumes.copy_records import find_live_copy
from hivemind.orchestrator.volumes.controller import VolumeController
from runtime import labels
from runtime.engine.base import ContainerState
from runtime.network.overlay.attachment import NetworkNotReady
from runtime.volumes.fence.interface import EnforcedFence, FenceError, LeaseTimer
from runtime.volumes.fence.lease_renewer import FenceController
from runtime.volumes.fence.lease_requests import LeaseRequester
from runtime.volumes.mirrors.handover import HandoverRunner
from runtime.volumes.mirrors.image_prefetch import PULL_IMAGES
from runtime.volumes.mirrors.in_sync import InSyncDeps
from runtime.volumes.mirrors.promises import MirrorPromises
from runtime.volumes.mirrors.sender import DeliveredRound
from runtime.volumes.mirrors.services import LEASE, PROMISE, VERIFY_REPLICAS, MirrorStatus
from runtime.volumes.mirrors.write_confirmation import WriteConfirmationServer
from runtime.volumes.mounting.usage_tracker import VolumeUsageTracker
from runtime.volumes.results import VolumeBusy, VolumeError, VolumeUnreachable
from tests.consensus.making import running
from tests.sim.copies.network import WALL_START_S, LeaderProposer, Member, Signal

RESTART_LEASE_S = 30.0
_RECEIVE = SimpleNamespace(name="receive", timeout_s=5.0)
_machine = ContextVar("machine")


async def run_inline(function, *args, **_):
    """Stands in for a worker thread. The daemon may be frozen before and after it."""
    await _machine.get().wait_awake()
    result = function(*args)
    await _machine.get().wait_awake()
    return result


@dataclass(frozen=True, eq=False)
class Row:
    """A volume's data is its newest row. `is_acknowledged`: whether a client has got the answer."""

    at_s: float
    is_acknowledged: bool = False
    earlier: Row | None = field(default=None, repr=False)

    def list_all(self):
        row, rows = self, []
        while row is not None:
            rows.append(row)
            row = row.earlier
        return rows


@dataclass(frozen=True)
class HeldRound:
    round: str
    epoch: int
    at_s: float
    data: Row | None


class Fence:
    """The rules of one network. The timers of its kernel run at `rate`."""

    def __init__(self, rate):
        self.volumes, self.until_s = frozenset(), 0.0
        self._rate = rate

    @property
    def is_open(self):
        return not self.volumes or trio.current_time() < self.until_s

    def read(self):
        return EnforcedFence(self.volumes, max(0.0, self.until_s - trio.current_time()))

    def start_timer(self, length_s):
        return LeaseTimer(0, trio.current_time() + length_s / self._rate)

    def enforce(self, volumes, timer):
        self.volumes, self.until_s = volumes, 0.0 if timer is None else timer.ends_at_s

    def lift(self):
        self.volumes = frozenset()

    def release(self):
        pass


class Machine:
    """Also the engine, the kernel and the agent of its daemon.

    Attributes:
        disk: the data by engine name. `held` has the rounds by key.
        synced: `disk` as of the last round.
        containers: those that run, by the id of their task or holder.
    """

    def __init__(self, name, network, nursery):
        self.name = name
        self.disk, self.held, self.containers, self.fences = {}, {}, {}, {}
        self.member = None
        self.stored = network.fsm.index, network.fsm.state
        self.is_frozen = self.has_failed_pool = False
        self._network = network
        self._nursery = nursery
        self._rate = network.rng.uniform(0.99, 1.01)
        self._numbers = count(1)
        self._agent_pause = trio.CancelScope()
        self.synced = {}
        self.intact_since_s = 0.0

    # -- faults

    @property
    def answers(self):
        return self.member is not None and not self.is_frozen

    async def wait_awake(self):
        await trio.lowlevel.checkpoint_if_cancelled()
        await self._network.changed.wait_for(lambda: not self.is_frozen)

    def set_frozen(self, is_frozen):
        self.is_frozen = is_frozen and self.member is not None
        self._network.changed.notify()

    def kill(self):
        if self.member is not None:
            self.member.nursery.cancel_scope.cancel()
        self.member = None
        self.set_frozen(False)

    def power_off(self):
        self.kill()
        self.containers.clear()
        self.intact_since_s = trio.current_time()

    def set_pool_failed(self, has_failed):
        """The database dies with its disk. Its holder stays."""
        self.has_failed_pool = has_failed
        if has_failed:
            self.containers = {key: each for key, each in self.containers.items() if not each.writes}
            # A real agent hears of that from its engine, also if the cluster's state never changes.
            self._agent_pause.cancel()
        self._network.changed.notify()

    def require_pool(self):
        if self.has_failed_pool:
            raise VolumeUnreachable("the pool has failed")

    async def _report_pool(self, member):
        await member.caught_up.wait()
        while True:
            await self._network.changed.wait_for(
                lambda: self._network.fsm.state.storage_pools[self.name].has_failed != self.has_failed_pool
            )
            await trio.sleep(2)
            report = StoragePoolReport(node_id=self.name, kind="file")
            if self.has_failed_pool:
                report = StoragePoolReport(node_id=self.name, problem="the pool is read-only", has_failed=True)
            with suppress(ConsensusError):
                await member.propose(c.ReportPool(report))

    async def announce_restart(self):
        member = self.member
        if self.answers:
            with self.acting():
                await self._keeper.extend_leases_for_restart(RESTART_LEASE_S)
            if self.member is member:
                self.kill()

    async def start(self):
        if self.member is None:
            with self.acting():
                await self._nursery.start(self._run)

    @contextmanager
    def acting(self):
        token = _machine.set(self)
        try:
            yield
        finally:
            _machine.reset(token)

    async def _run(self, task_status):
        async with trio.open_nursery() as nursery:
            self.member = member = Member(self._network, self, nursery)
            self._uses = VolumeUsageTracker(
                self, {}, partial(self._list_mounts, member), partial(self._find_copy, member)
            )
            self._keeper = FenceController(
                node_id=self.name,
                cluster_id="c1",
                fsm=member,
                proposer=member,
                engine=self,
                kernel=self,
                grants=LeaseRequester(
                    self.name,
                    ask_leader=lambda request: member.call(member.leader, LEASE, request),
                    ask_mirror=lambda node_id, request: member.call(node_id, PROMISE, request),
                    measure_lags=self._measure_lags,
                ),
                caught_up=member.caught_up.wait,
            )
            leader = VolumeController(
                member, LeaderProposer(member), member, member, lambda: WALL_START_S + trio.current_time()
            )
            self._links = []
            prepare = partial(self._prepare, member)
            self._promises = MirrorPromises(member, lambda: member.state, report=self._report_rounds, prepare=prepare)
            self.tickets = WriteConfirmationServer(
                member,
                InSyncDeps(
                    fsm=member,
                    proposer=SimpleNamespace(propose=partial(self._propose, member)),
                    find_link=self._find_link,
                    measure_intact=self._measure_intact,
                    is_unfenced=lambda: False,
                ),
            )
            member.serve(PULL_IMAGES, lambda _: self._network.delay())
            member.serve(VERIFY_REPLICAS, _find_no_damage)
            member.serve(_RECEIVE, lambda request: self._receive(member, *request))
            nursery.start_soon(member.follow)
            nursery.start_soon(self._report_pool, member)
            nursery.start_soon(leader.run)
            nursery.start_soon(self._keeper.run, self)
            nursery.start_soon(self._run_agent, member)
            nursery.start_soon(self._write_groups, member)
            self._network.changed.notify()
            task_status.started()

    async def _propose(self, member, command):
        """Some proposals get no answer. Half of these are applied later, even after the end of their daemon."""
        network = self._network
        if network.is_calm or network.rng.random() < 0.85:
            return await member.propose(command)
        await self.wait_awake()
        if network.follows(self.name) and network.rng.random() < 0.5:
            self._nursery.start_soon(self._commit_late, command)
        await trio.sleep(network.rng.uniform(0, 5))
        await self.wait_awake()
        raise OutcomeUnknown("no answer")

    async def _commit_late(self, command):
        network = self._network
        await trio.sleep(network.rng.uniform(0, 20))
        await network.changed.wait_for(lambda: network.has_majority(network.leader))
        network.commit(command)

    # -- the engine and the kernel

    @property
    def running(self):
        return self.containers

    def on_fence_change(self, task_id, *, is_closed):
        pass

    async def list(self, labels, *, seen=()):
        found = [*self.containers.values()]
        await self._network.delay()
        return found

    async def inspect(self, engine_id):
        await self._network.delay()
        return self._created[engine_id]

    async def info(self):
        return SimpleNamespace(runtime="runc")

    def check_support(self):
        pass

    def identify_network(self, container):
        if container not in self.containers.values():
            raise FenceError("the container has exited")
        return container.pid

    def open(self, container, network):
        return self.fences[network]

    # -- the agent

    def _list_mounts(self, member, task_id):
        task = member.state.tasks.get(task_id)
        return [] if task is None else [mount.name for mount in member.state.resolve_task_spec(task).all_volume_mounts]

    def _find_copy(self, member, volume):
        copy = find_live_copy(member.state, volume, self.name)
        return "" if copy is None else copy.engine_name

    async def _run_agent(self, member):
        await member.caught_up.wait()
        while True:
            index, pause_s, self._agent_pause = member.index, math.inf, trio.CancelScope()
            await self.wait_awake()
            try:
                await self._follow_tasks(member)
            except ConsensusError, NetworkNotReady, VolumeError:
                pause_s = 0.5
            with trio.move_on_after(pause_s), self._agent_pause:
                await member.watch.wait_past_index(index)

    async def _follow_tasks(self, member):
        tasks = {task.id: task for task in member.state.list_node_tasks(self.name)}
        for key in [*self.containers]:
            if (task := tasks.get(labels.get_parent_task_id(key))) is None or not task.wanted:
                await self._sleep_randomly()
                self.containers.pop(key, None)
        if member.state.nodes[self.name].status is NodeStatus.LOST:
            return
        for task in sorted(tasks.values(), key=lambda task: (task.wanted, task.id)):
            if not task.wanted:
                await member.propose(c.ReportTasks(self.name, [], removed=[task.id]))
            elif task.id not in self.containers:
                await self._start_task(member, task)
            if task.id in self.containers and not task.serving:
                await member.propose(c.ReportTasks(self.name, [c.TaskReport(task.id, running())]))

    async def _start_task(self, member, task):
        if task.id not in member.state.tasks:
            return
        spec, holder = member.state.resolve_task_spec(task), labels.side_container_id(task.id, NETWORK_HOLDER)
        names = [mount.name for mount in spec.all_volume_mounts]
        copies = [find_live_copy(member.state, name, self.name) for name in names]
        if None in copies or any(each.writes for each in self.containers.values()):
            raise VolumeBusy("waits for its volumes")
        for copy in copies:
            if copy.status == "new":
                self.disk.setdefault(copy.engine_name, None)
                await member.propose(c.ReportCopies(self.name, present=(CopyName(copy.volume, copy.engine_name),)))
                raise VolumeBusy("waits for the record of its volumes")
        if self._keeper.needs_pause_container(spec) and holder not in self.containers:
            self.containers[holder] = self._create(holder)
        main = self._create(task.id, frozenset(copy.engine_name for copy in copies), self.containers.get(holder))
        self._created = {main.engine_id: main}
        with self._uses.guard_container_start(names):
            async with self._keeper.guard_container_start(task.id, main.engine_id, spec):
                await self._sleep_randomly()
                self.require_pool()
                self.containers[task.id] = main

    def _create(self, key, writes=frozenset(), holder=None):
        number = next(self._numbers)
        self.fences[number] = Fence(self._rate)
        return ContainerState(
            engine_id=str(number),
            name=key,
            image="db",
            labels={labels.TASK: key},
            status="running",
            created_at_s=0.0,
            writes=writes,
            pid=number if holder is None else holder.pid,
            network_of=None if holder is None else holder.engine_id,
        )

    async def _sleep_randomly(self):
        await trio.sleep(self._network.rng.uniform(0.1, 1.5))
        await self.wait_awake()

    # -- rounds

    async def _write_groups(self, member):
        await member.caught_up.wait()
        self._promises.begin()
        while True:
            work, self._links = self._describe_work(member), []
            async with trio.open_nursery() as nursery:
                for group in member.state.volume_groups.values():
                    names = {name: find_live_copy(member.state, name, self.name) for name in group.keys}
                    if group.writer == self.name and all(names.values()):
                        self._start_links(
                            member, group, {name: each.engine_name for name, each in names.items()}, nursery
                        )
                while self._describe_work(member) == work:
                    await member.watch.wait_past_index(member.index)
                nursery.cancel_scope.cancel()

    def _find_link(self, group_id, epoch, node_id):
        links = (link for key, link in self._links if (key, link.epoch, link.node_id) == (group_id, epoch, node_id))
        return next(links, None)

    async def _measure_intact(self, keys):
        return trio.current_time() - self.intact_since_s

    def _measure_lags(self):
        lags = {}
        for group_id, link in self._links:
            if link.delivered is not None:
                lags.setdefault(group_id, {})[link.node_id] = trio.current_time() - link.delivered.at_s
        return lags

    def _describe_work(self, member):
        groups = (group for group in member.state.volume_groups.values() if group.writer == self.name)
        return [(each.id, each.epoch, each.mirror_ids, each.handover and each.handover.since_s) for each in groups]

    def _start_links(self, member, group, engine_names, nursery):
        for node_id in group.mirror_ids:
            link = Link(self, member, group, node_id, engine_names)
            self._links.append((group.id, link))
            nursery.start_soon(link.run)
            if group.handover is not None and group.handover.to == node_id:
                steps = HandoverRunner(
                    group,
                    group.handover,
                    link,
                    SimpleNamespace(record_own=link.is_newest),
                    engine_names,
                    SimpleNamespace(
                        fsm=member,
                        proposer=member,
                        nodes=member,
                        store=SimpleNamespace(sync=lambda _: self._sleep_randomly()),
                        uses=self._uses,
                        continuity=SimpleNamespace(measure=self._measure_intact),
                        cleaner=SimpleNamespace(in_use=Counter()),
                    ),
                )
                nursery.start_soon(steps.run)

    async def _receive(self, member, writer, group_id, epoch, rounds):
        await self._network.delay()
        await self.wait_awake()
        self.require_pool()
        group = member.state.volume_groups.get(group_id)
        if group is None or (group.writer, group.epoch) != (writer, epoch) or self.name not in group.mirror_ids:
            raise VolumeUnreachable("not the writer")
        if all(key not in self.held or self.held[key].at_s <= new.at_s for key, new in rounds.items()):
            self.held |= rounds
        return self._promises.is_certain_no_failover_began(group_id, epoch)

    async def _report_rounds(self, keys):
        self.require_pool()
        now_s = trio.current_time()
        return {
            key: MirrorStatus(
                round=held.round, epoch=held.epoch, data_at_s=WALL_START_S + held.at_s, age_s=now_s - held.at_s
            )
            for key in keys
            if (held := self.held.get(key))
        }

    async def _prepare(self, member, request):
        self.require_pool()
        group = member.state.volume_groups.get(request.group)
        if group is None or group.epoch != request.epoch:
            raise VolumeUnreachable("another epoch")
        rounds = {name: self.held.get(key) for name, key in group.keys.items()}
        if any(held is None or held.round != request.rounds.get(name) for name, held in rounds.items()):
            raise VolumeUnreachable("another round")
        names = {name: f"hivemind_pool-{self.name}-{name}-{next(self._numbers)}" for name in rounds}
        self.disk |= {names[name]: held.data for name, held in rounds.items()}
        self.intact_since_s = trio.current_time() - request.intact_s
        return names


async def _find_no_damage(volumes):
    return []


class Link:
    """As `sender.ReplicationLink`."""

    def __init__(self, machine, member, group, node_id, engine_names):
        self.node_id, self.problem, self.delivered = node_id, "", None
        self.epoch, self.needs_person = group.epoch, False
        self.heard_at_s = self.failing_s = self.failed_s = trio.current_time()
        self.confirmed_s, self.unanswered_since_s = -math.inf, math.inf
        self._machine, self._member, self._group, self._engine_names = machine, member, group, engine_names
        self._changed, self._hurry = Signal(), trio.Event()
        self.wait_changed = self._changed.wait

    async def is_newest(self, round_id, *_):
        """In place of `Rounds.record_own`. A former writer has no copy here until it receives one."""
        return self.delivered.round == round_id

    def hurry(self):
        self._hurry.set()

    async def deliver(self):
        wanted_s = trio.current_time()
        self.hurry()
        await self._changed.wait_for(lambda: self.delivered is not None and self.delivered.at_s >= wanted_s)
        return self.delivered

    async def run(self):
        while True:
            self._hurry = trio.Event()
            await self._machine.wait_awake()
            try:
                await self._send_round()
            except VolumeError as error:
                self.failed_s = trio.current_time()
                self.failing_s, self.problem = self.failing_s if self.problem else self.failed_s, str(error)
            self._changed.notify()
            self._machine.tickets.notify(self._group.id, self.epoch)
            with trio.move_on_after(SYNC_INTERVAL_S):
                await self._hurry.wait()

    async def _send_round(self):
        self._machine.require_pool()
        group, member, at_s = self._group, self._member, trio.current_time()
        data = {key: self._machine.disk[self._engine_names[name]] for name, key in group.keys.items()}
        round_id = " ".join(str(row and row.at_s) for row in data.values())
        rounds = {key: HeldRound(round_id, group.epoch, at_s, row) for key, row in data.items()}
        self._machine.synced = dict(self._machine.disk)
        self.unanswered_since_s = min(self.unanswered_since_s, at_s)
        if await member.call(self.node_id, _RECEIVE, (member.node_id, group.id, group.epoch, rounds)):
            self.confirmed_s = at_s
        self.unanswered_since_s = math.inf
        self.problem, self.heard_at_s = "", trio.current_time()
        duration_s = self.heard_at_s - at_s
        self.delivered = DeliveredRound(round=round_id, at_s=at_s, duration_s=duration_s, size_bytes=0, is_full=False)
        now = member.state.volume_groups.get(group.id)
        if now is not None and Mirror(self.node_id) in now.mirrors:
            with suppress(ConsensusError):
                await member.propose(c.ReportMirror(group.id, group.epoch, self.node_id))
