"""The machines' connections and the replicated log, as far as leases depend on them.

There is one log. Only the elected leader can append to it or confirm its leadership, and only while it reaches a
majority. A deposed leader does not know so until it hears of its successor, and each replica lags by itself.
"""

import trio

from consensus.log.entry import CommandId, Entry, encode
from consensus.log.errors import OutcomeUnknown, Unavailable
from consensus.outcomes import Refusal
from consensus.raft.errors import BarrierFailed
from consensus.replica.proposer import CommittedCommand
from consensus.replica.state_machine import StateMachine
from consensus.replica.watch import AppliedIndexWatch
from runtime.volumes.results import VolumeUnreachable

WALL_START_S = 1_700_000_000.0


class Signal:
    """Wakes all who wait."""

    def __init__(self):
        self._event = trio.Event()

    def notify(self):
        self._event.set()
        self._event = trio.Event()

    async def wait(self):
        await self._event.wait()

    async def wait_for(self, condition):
        while not condition():
            await self._event.wait()


class Network:
    """`on_commit` gets each accepted command, with the state before it."""

    def __init__(self, rng, fsm, on_commit):
        self.rng = rng
        self.fsm = fsm
        self.machines = {}
        self.cuts = set()
        self.leader, self.term = None, 0
        self.changed = Signal()
        self.is_calm = False
        self.is_leader_slow = False
        self._on_commit = on_commit

    def reaches(self, one, other):
        """Whether both daemons run, and are connected."""
        is_linked = frozenset((one, other)) not in self.cuts
        return is_linked and self.machines[one].answers and self.machines[other].answers

    def has_majority(self, name):
        return 2 * sum(self.reaches(name, other) for other in self.machines) > len(self.machines)

    def follows(self, name):
        return self.leader is not None and self.reaches(name, self.leader) and self.has_majority(self.leader)

    async def delay(self):
        """Most messages are quick, and a few are later than a lease lasts."""
        chance = 1.0 if self.is_calm else self.rng.random()
        await trio.sleep(self.rng.uniform(0, 15 if chance < 0.003 else 1.5 if chance < 0.03 else 0.02))

    async def hold_elections(self):
        while True:
            await self.changed.wait_for(lambda: self.leader is None or not self.has_majority(self.leader))
            await trio.sleep(self.rng.uniform(0.3, 2.5))
            if self.leader is None or not self.has_majority(self.leader):
                self.elect()

    def elect(self):
        if candidates := [name for name in self.machines if self.has_majority(name)]:
            self.leader, self.term = self.rng.choice(candidates), self.term + 1
            self.changed.notify()

    def commit(self, command):
        before, number = self.fsm.state, self.fsm.index + 1
        [piece] = encode(Entry(id=CommandId("sim", number), time_s=WALL_START_S + trio.current_time(), command=command))
        outcome = self.fsm.apply(number, piece)
        assert self.fsm.fault is None, self.fsm.fault
        if not isinstance(outcome, Refusal):
            self._on_commit(command, before)
        self.changed.notify()
        return CommittedCommand(number, outcome)


class Member:
    """One run of a daemon: its replica (as a StateMachine), its Raft (as a RaftView), and its calls (as Nodes)."""

    wait_for_change = StateMachine.wait_for_change

    def __init__(self, network, machine, nursery):
        self.node_id = machine.name
        self.index, self.state = machine.stored
        self.watch = AppliedIndexWatch()
        self.watch.advance(self.index)
        self.caught_up = trio.Event()
        self.leader, self.term = None, 0
        self.handlers = {}
        self.nursery = nursery
        self._network = network
        self._machine = machine
        self._news = Signal()

    async def follow(self):
        network = self._network

        def is_behind():
            seen = (self.index, self.leader, self.term)
            return network.follows(self.node_id) and seen != (network.fsm.index, network.leader, network.term)

        while True:
            await network.changed.wait_for(is_behind)
            news = network.fsm.index, network.fsm.state, network.leader, network.term
            await network.delay()
            await self._machine.wait_awake()
            self.index, self.state, self.leader, self.term = news
            # A power cut may lose the note of what is committed.
            if network.rng.random() < 0.5:
                self._machine.stored = self.index, self.state
            self.watch.advance(self.index)
            self.caught_up.set()
            self._news.notify()

    async def wait_until_leader(self):
        await self._news.wait_for(lambda: self.leader == self.node_id)
        return self.term

    async def deposed(self, term):
        await self._news.wait_for(lambda: self.term != term)

    @property
    def truly_leads(self):
        network = self._network
        is_elected = (network.leader, network.term) == (self.node_id, self.term)
        return is_elected and network.has_majority(self.node_id) and not network.is_leader_slow

    async def read_barrier(self, *, timeout_s):
        index, is_confirmed = self._network.fsm.index, self.truly_leads
        await self._network.delay()
        await self._machine.wait_awake()
        if not is_confirmed:
            await trio.sleep(timeout_s)
            raise BarrierFailed("no quorum")
        return index

    async def wait_applied(self, index):
        await self.watch.wait_for(index)

    async def propose(self, command, *, timeout_s=10.0, as_leader=False):
        network, committed = self._network, None
        await self._machine.wait_awake()
        with trio.move_on_after(timeout_s):
            await network.delay()
            if network.is_leader_slow or not (self.truly_leads if as_leader else network.follows(self.node_id)):
                await trio.sleep(0.5)
                raise Unavailable("no leader")
            committed = network.commit(command)
            await self.watch.wait_for(committed.index)
        await self._machine.wait_awake()
        if committed is None or self.index < committed.index:
            raise OutcomeUnknown("no answer")
        return committed

    def serve(self, service, handler):
        self.handlers[service.name] = handler

    async def call(self, node_id, service, request):
        """The handler runs in the other daemon, and goes on if the caller has given up."""
        network, index, results, done = self._network, self.index, [], trio.Event()

        async def respond(other):
            with trio.move_on_after(2):
                await other.watch.wait_for(index)
            await network.machines[node_id].wait_awake()
            try:
                results.append(await other.handlers[service.name](request))
            except VolumeUnreachable as error:
                results.append(error)
            await network.delay()
            done.set()

        await self._machine.wait_awake()
        # A connection that is dead breaks before the long timeouts end.
        with trio.move_on_after(min(service.timeout_s, 10.0)):
            await network.delay()
            if node_id is not None and network.reaches(self.node_id, node_id):
                other = network.machines[node_id].member
                with network.machines[node_id].acting():
                    other.nursery.start_soon(respond, other)
            await done.wait()
        # An answer that has arrived is read however long the daemon was frozen.
        await self._machine.wait_awake()
        if not done.is_set():
            raise VolumeUnreachable(f"node {node_id} does not respond")
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]


class LeaderProposer:
    def __init__(self, member):
        self._member = member

    async def propose(self, command, *, timeout_s=10.0):
        return await self._member.propose(command, timeout_s=timeout_s, as_leader=True)
