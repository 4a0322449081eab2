"""A simulator of up to a thousand pure SWIM cores on one heap of events, under virtual time.

A seed reproduces a run: one generator decides loss, delay, duplication, clock rates and all choices of members. Cores
only communicate by their effects. Packets pass the codec, but are not encrypted.
"""

import heapq
import random
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from membership import SwimConfig
from membership.codec import DATAGRAM_OVERHEAD_BYTES, _Envelope, decode_packet, encode_packet
from membership.effects import (
    AnswerExchange,
    Effect,
    Exchange,
    JoinOutcome,
    LeaveSpread,
    MemberChanged,
    ReserveIncarnations,
    Send,
    StartTimer,
    UserEventHeard,
)
from membership.faults import Faults, LinkQuality
from membership.inputs import (
    ExchangeAnswered,
    ExchangeFailed,
    ExchangeReceived,
    Input,
    Join,
    PacketReceived,
    Peer,
    Start,
    TimerFired,
)
from membership.member import Address, Member, MemberState
from membership.messages import Alive, Dead, Left, Message, Packet, Refusal, Suspect
from membership.swim import Swim
from tests.sim.swim.record import EventObservation, Recorder, StateObservation

RECEIVE_BUFFER_PACKETS = 1300
"""The packets that a paused process can receive: its buffer has 1 MiB, and each packet needs about 800 bytes more."""

_envelopes = msgspec.msgpack.Decoder(_Envelope)

Trace = Callable[[float, str, object], None]


class Host:
    """A machine that runs one core, and can be paused or killed. Its clock runs at `clock_rate`."""

    def __init__(self, swim: Swim, address: Address, clock_rate: float) -> None:
        self.swim = swim
        self.address = address
        self.clock_rate = clock_rate
        self.is_down = False
        self.left = False
        self.paused_until_s = 0.0
        self.arrived: list[Input] = []
        self.overdue: list[Input] = []
        self.held: list[Effect] = []


class Simulation:
    """A simulated cluster: hosts, the network between them, and the heap of events.

    `timers_run_on` chooses the effect of a pause. By default a paused process does nothing, and then handles received
    packets before late timers, as the driver does. With True, timers run during a pause, and only sends and receives
    are blocked, as for memberlist in the Lifeguard paper (§V-D).
    """

    def __init__(
        self,
        config: SwimConfig,
        *,
        seed: int,
        quality: LinkQuality | None = None,
        clock_drift: float = 0.0,
        timers_run_on: bool = False,
        trace: Trace | None = None,
    ) -> None:
        self.config = config
        self.seed = seed
        self.rng = random.Random(seed)
        self.faults = Faults(quality or LinkQuality(), self.rng)
        self.udp_faults = Faults(quality or LinkQuality(), self.rng)
        """These cuts only stop datagrams. Those in `faults` stop streams too."""
        self.clock_drift = clock_drift
        self.timers_run_on = timers_run_on
        self.now_s = 0.0
        self.hosts: dict[str, Host] = {}
        self.recorder = Recorder()
        self.joins: list[JoinOutcome] = []
        self.sent: Counter[str] = Counter()
        self.reserved: Counter[str] = Counter()
        self._trace = trace
        self._by_address: dict[Address, Host] = {}
        self._decoded: dict[bytes, Message] = {}
        self._exchanges: dict[int, tuple[str, Exchange]] = {}
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._events = 0

    # Hosts.

    def start(self, name: str, *, address: Address | None = None, config: SwimConfig | None = None) -> Host:
        """Start, or restart, a host."""
        if address is None:
            known = self.hosts.get(name)
            number = len(self.hosts)
            address = known.address if known else (f"10.1.{number // 250}.{number % 250 + 1}", 7946)
        swim = Swim(
            config or self.config,
            name=name,
            address=address,
            meta=b"",
            incarnation=self.reserved[name] + 1,
            rng=self.rng,
        )
        clock_rate = 1 + self.clock_drift * (2 * self.rng.random() - 1)
        host = self.hosts[name] = Host(swim, address, clock_rate)
        self._by_address[address] = host
        self.input(name, Start())
        return host

    def start_cluster(self, count: int, *, settle_s: float = 15.0) -> None:
        """Start hosts n0, n1, … that join through n0, and run until they all know each other."""
        for index in range(count):
            self.start(f"n{index}")
        for index in range(1, count):
            self.at(self.now_s + index * 0.01, self.join, f"n{index}", "n0")
        self.run(settle_s)

    def start_acquainted(self, count: int) -> None:
        """Start hosts n0, n1, … that already know each other, because joining costs O(n²)."""
        for index in range(count):
            self.start(f"n{index}")
        everybody = [host.swim.own for host in self.hosts.values()]
        for host in self.hosts.values():
            acquaint(host.swim, everybody)

    def join(self, name: str, seed_name: str) -> None:
        """Let a host join through another."""
        self.input(name, Join((Peer(seed_name, self.hosts[seed_name].address),)))

    def kill(self, name: str) -> None:
        """kill -9."""
        self.hosts[name].is_down = True

    def pause(self, name: str, duration_s: float) -> None:
        """SIGSTOP, and SIGCONT after a time. The host handles the events in between afterwards."""
        host = self.hosts[name]
        host.paused_until_s = self.now_s + duration_s
        self.at(host.paused_until_s, self._resume, host)

    def up(self) -> list[Host]:
        """The running hosts."""
        return [host for host in self.hosts.values() if not host.is_down]

    # Time.

    def at(self, due_s: float, act: Callable[..., None], *args: Any) -> None:
        """Schedule a call at a time."""
        self._events += 1
        heapq.heappush(self._heap, (due_s, self._events, act, args))

    def run(self, duration_s: float) -> None:
        """Let virtual time pass."""
        heap, end_s = self._heap, self.now_s + duration_s
        while heap and heap[0][0] <= end_s:
            self.now_s, _, act, args = heapq.heappop(heap)
            act(*args)
        self.now_s = end_s

    def run_until(self, met: Callable[[], bool], *, within_s: float, step_s: float = 0.05) -> float:
        """Run until a condition holds. Returns how long that took. Raises AssertionError with the seed after a
        limit."""
        started_s = self.now_s
        while not met():
            assert self.now_s - started_s < within_s, f"not within {within_s} s; seed {self.seed}"
            self.run(step_s)
        return self.now_s - started_s

    # Inputs of hosts.

    def input(self, name: str, event: Input) -> None:
        """Pass an input to a host, now or after its pause. Killed hosts get nothing."""
        self._deliver(self.hosts[name], event)

    def _deliver(self, host: Host, event: Input) -> None:
        if host.is_down or self.hosts.get(host.swim.name) is not host:
            return
        if host.paused_until_s > self.now_s:
            if not isinstance(event, TimerFired):
                if len(host.arrived) < RECEIVE_BUFFER_PACKETS:
                    host.arrived.append(event)
                return
            if not self.timers_run_on:
                host.overdue.append(event)
                return
        if self._trace is not None:
            self._trace(self.now_s, host.swim.name, event)
        for effect in host.swim.handle(event, self.now_s * host.clock_rate):
            self._perform(host, effect)

    def _resume(self, host: Host) -> None:
        if host.paused_until_s > self.now_s:
            return
        waiting, held = host.arrived + host.overdue, host.held
        host.arrived, host.overdue, host.held = [], [], []
        for effect in held:
            self._perform(host, effect)
        for event in waiting:
            self._deliver(host, event)

    def _perform(self, host: Host, effect: Effect) -> None:
        if self._trace is not None:
            self._trace(self.now_s, host.swim.name, effect)
        match effect:
            case Send() | Exchange() if host.paused_until_s > self.now_s:
                host.held.append(effect)
            case Send():
                self._send(host, effect)
            case StartTimer(timer=timer, delay_s=delay_s):
                self.at(self.now_s + delay_s / host.clock_rate, self._deliver, host, TimerFired(timer))
            case Exchange():
                self._ask(host, effect)
            case AnswerExchange():
                self._answer(host, effect)
            case MemberChanged(member=member, previous=previous):
                if member.state is not previous:
                    self.recorder.saw(StateObservation(self.now_s, host.swim.name, member.name, member.state))
            case JoinOutcome():
                self.joins.append(effect)
            case LeaveSpread():
                host.left = True
            case ReserveIncarnations():
                self.reserved[host.swim.name] = effect.upto
            case UserEventHeard():
                self.recorder.events.append(EventObservation(self.now_s, host.swim.name, effect.event))

    # The network.

    def _send(self, host: Host, effect: Send) -> None:
        self.sent["packets"] += 1
        self.sent["bytes"] += len(effect.packet) + DATAGRAM_OVERHEAD_BYTES
        there = self._by_address.get(effect.target)
        if there is None or there.is_down or self.udp_faults.is_cut(host.address, effect.target):
            return
        received = PacketReceived(host.address, self._decode(effect.packet))
        for delay_s in self.faults.fate(host.address, effect.target):
            self.at(self.now_s + delay_s, self._deliver, there, received)

    def _decode(self, packet: bytes) -> Packet:
        """As `decode_packet`, but decodes each message only once, because news are repeated so often."""
        envelope = _envelopes.decode(packet)
        known = self._decoded
        messages = []
        for raw in envelope.messages:
            message = known.get(encoded := bytes(raw))
            if message is None:
                [message] = decode_packet(encode_packet(envelope.sender, [encoded])).messages
                if isinstance(message, Alive | Suspect | Dead | Left):
                    known[encoded] = message
            messages.append(message)
        return Packet(envelope.lowest_version, envelope.highest_version, envelope.sender, tuple(messages))

    def _ask(self, host: Host, effect: Exchange) -> None:
        """An exchange over a stream. It loses no data, and only fails by a cut, a killed host or its timeout."""
        number = self._events
        self._exchanges[number] = (host.swim.name, effect)
        self.at(self.now_s + effect.timeout_s, self._fail, number, "timeout")
        there = self.hosts.get(effect.name)
        if there is None or self._is_stream_cut(host, there):
            return
        request = ExchangeReceived(number, host.swim.name, effect.body)
        self.at(self.now_s + 2 * self.faults.delay_s(), self._deliver, there, request)

    def _answer(self, host: Host, effect: AnswerExchange) -> None:
        name, question = self._exchanges.get(effect.number, (None, None))
        if name is None or question is None or self._is_stream_cut(host, self.hosts[name]):
            return
        if isinstance(effect.body, Refusal):
            self._fail(effect.number, effect.body.reason)
            return
        del self._exchanges[effect.number]
        answered = ExchangeAnswered(question.token, effect.body)
        self.at(self.now_s + self.faults.delay_s(), self._deliver, self.hosts[name], answered)

    def _fail(self, number: int, reason: str) -> None:
        name, question = self._exchanges.pop(number, (None, None))
        if name is not None and question is not None:
            self.input(name, ExchangeFailed(question.token, reason))

    def _is_stream_cut(self, one: Host, other: Host) -> bool:
        here, there = one.address, other.address
        return self.faults.is_cut(here, there) or self.faults.is_cut(there, here)

    # Queries for tests.

    @property
    def sightings(self) -> list[StateObservation]:
        """All changes of state that any host saw."""
        return self.recorder.sightings

    def all_believe(self, subject: str, state: MemberState) -> bool:
        """Whether every other running host believes `subject` to be in this state."""
        return all(
            (member := host.swim.table.get(subject)) is not None and member.state is state
            for host in self.up()
            if host.swim.name != subject
        )

    def all_see_all_alive(self) -> bool:
        """Whether every running host believes exactly the running hosts to be alive."""
        names = {host.swim.name for host in self.up()}
        return all(
            {m.name for m in host.swim.table.members.values() if m.state is MemberState.ALIVE} == names
            for host in self.up()
        )

    def seen(self, state: MemberState, subject: str | None = None) -> list[StateObservation]:
        """When each host came to believe this."""
        return [s for s in self.sightings if s.state is state and subject in (None, s.subject)]

    def total(self, counter: str) -> int:
        """The sum of a counter over all hosts."""
        return sum(int(getattr(host.swim.counters, counter)) for host in self.hosts.values())


def acquaint(swim: Swim, everybody: Iterable[Member]) -> None:
    """Add members directly to a core's table, because `Swim.handle` would create news about each."""
    for member in everybody:
        if member.name != swim.name:
            swim.table.put(member)
            swim._detector.order.add(member.name)
            swim._gossip.order.add(member.name)
    swim.news.drop(swim.name)
