"""The I/O-free SWIM state machine of one cluster member.

All state changes go through `Swim.handle`, which takes an input and the current time, and returns the effects to
perform. It does no I/O and reads no clock, and its random generator is injected. So a simulation can run a thousand
members on one event heap with the same code that runs on a network.
"""

from typing import assert_never

import msgspec

from membership.anti_entropy import AntiEntropy
from membership.awareness import Awareness
from membership.config import SwimConfig
from membership.coordinates import Coordinates
from membership.counters import Counters
from membership.dissemination import BroadcastQueue
from membership.effects import (
    AnswerExchange,
    Effect,
    ExchangeToken,
    LeaveSpread,
    MemberChanged,
    MemberReaped,
    ProbeExchange,
    StartTimer,
)
from membership.errors import CodecError, MetaTooLarge
from membership.events import EventBoard
from membership.former_names import accept_former
from membership.gossip import Gossip
from membership.inputs import (
    Contact,
    ExchangeAnswered,
    ExchangeFailed,
    ExchangeReceived,
    Input,
    Join,
    Leave,
    PacketReceived,
    SendEvent,
    SetMeta,
    SetVitals,
    Start,
    TimerFired,
)
from membership.member import Address, Member, MemberTable
from membership.messages import (
    MAX_EVENT_BYTES,
    MAX_META_BYTES,
    MAX_VITALS_BYTES,
    Ack,
    Alive,
    Dead,
    ExchangeBody,
    Left,
    Message,
    Nack,
    Name,
    Ping,
    PingRequest,
    PushPull,
    Refusal,
    StreamAck,
    StreamPing,
    Suspect,
    UserEvent,
    Vitals,
)
from membership.packing import PacketWriter
from membership.probe import FailureDetector
from membership.randomness import Randomness
from membership.rtt import RoundTrips
from membership.timers import (
    ContactRetry,
    DirectProbeTimeout,
    GossipTick,
    ProbePeriod,
    ProbeVerdict,
    PushPullTick,
    ReapTick,
    ReconnectTick,
    RelayExpiry,
    RelayNack,
    SettleTick,
    SuspicionTimeout,
    Timer,
    VitalsTick,
)
from membership.view import View
from membership.vitals import VitalsBoard

REAP_CHECKS = 10
"""Number of checks for reapable dead members per `reap_after_s`."""


def check_meta(meta: bytes) -> None:
    """Raise `MetaTooLarge` if the metadata exceeds 512 bytes, as its `Alive` message must fit in a packet."""
    if len(meta) > MAX_META_BYTES:
        raise MetaTooLarge(f"meta has {len(meta)} bytes, at most {MAX_META_BYTES} are allowed")


def check_vitals(data: bytes) -> None:
    """Raise `MetaTooLarge` if the vitals (application metrics) exceed 256 bytes.

    Vitals get only the packet space that membership updates leave free.
    """
    if len(data) > MAX_VITALS_BYTES:
        raise MetaTooLarge(f"vitals have {len(data)} bytes, at most {MAX_VITALS_BYTES} are allowed")


def check_event(name: str, payload: bytes) -> None:
    """Validate a user event. Raises `MetaTooLarge` above 512 bytes, and `CodecError` for an invalid name."""
    if len(payload) > MAX_EVENT_BYTES:
        raise MetaTooLarge(f"the event has {len(payload)} bytes, at most {MAX_EVENT_BYTES} are allowed")
    try:
        msgspec.convert(name, Name)
    except msgspec.ValidationError as error:
        raise CodecError(f"an event cannot be called {name!r}: {error}") from error


class Swim:
    """The protocol state of one member. Only `handle` modifies it."""

    def __init__(
        self,
        config: SwimConfig,
        *,
        name: str,
        address: Address,
        meta: bytes,
        incarnation: int,
        rng: Randomness,
    ) -> None:
        """Create the state machine. `incarnation` must exceed any that a member of this name has used before."""
        config.validate()
        check_meta(meta)
        self.config = config
        self.name = name
        self.table = MemberTable()
        self.counters = Counters()
        self.awareness = Awareness(config.awareness_max)
        self.round_trips = RoundTrips()
        self.news = BroadcastQueue()
        self.event_news = BroadcastQueue()
        self.vitals_news = BroadcastQueue()
        self._effects: list[Effect] = []
        self._rng = rng
        self._leave_reported = False
        self._own = Alive(name, *address, incarnation, meta)
        self._view = View(config, self._own, self.table, self.news, self.awareness, self.counters, self._effects)
        self.vitals = VitalsBoard(name, self.table, self.vitals_news, self._effects)
        self.events = EventBoard(name, self.table, self.event_news, self._effects)
        self.coordinates = Coordinates(name, rng)
        self._writer = PacketWriter(
            config, name, self.table, (self.news, self.event_news, self.vitals_news), self.counters, self._effects
        )
        self._gossip = Gossip(
            config, name, self.table, self._writer, (self.news, self.event_news), self.vitals_news, self._effects, rng
        )
        self._detector = FailureDetector(
            config,
            name,
            self.table,
            self._writer,
            self.awareness,
            self.round_trips,
            self.coordinates,
            self.counters,
            self._effects,
            rng,
            self._view.hear,
        )
        self._anti_entropy = AntiEntropy(
            config, name, self.table, self._view, self.vitals, self.events, self._effects, rng
        )

    @property
    def own(self) -> Member:
        """This member's own entry in the member table."""
        return self._view.own

    @accept_former(happening="event")
    def handle(self, event: Input, now_s: float) -> list[Effect]:
        """Process one input at monotonic time `now_s` (seconds), and return the effects to perform, in order.

        Raises `MetaTooLarge`, without changing any state, if metadata, vitals or a user event exceed their limit.
        """
        match event:
            case PacketReceived():
                for message in event.packet.messages:
                    self._handle_message(message, event.source, event.packet.sender, now_s)
            case TimerFired():
                self._handle_timer(event.timer, now_s)
            case Start():
                self._add_self_and_start_timers(now_s)
            case Join():
                self._anti_entropy.join([peer.name for peer in event.peers], now_s)
            case Contact():
                self._anti_entropy.contact(event.name, now_s)
            case Leave():
                self._view.leave(now_s)
            case SetMeta():
                check_meta(event.meta)
                if event.meta != self.own.meta:
                    self._view.set_meta(event.meta, now_s)
            case SetVitals():
                check_vitals(event.data)
                self.vitals.set_own(event.data)
            case SendEvent():
                check_event(event.name, event.payload)
                self.events.send(event.name, event.payload, now_s)
            case ExchangeReceived():
                self._handle_exchange_request(event, now_s)
            case ExchangeAnswered():
                self._handle_exchange_response(event.token, event.body, now_s)
            case ExchangeFailed():
                if not isinstance(event.token, ProbeExchange):
                    self._anti_entropy.failed(event.token, event.reason)
            case _:
                assert_never(event)
        return self._collect_effects()

    def _add_self_and_start_timers(self, now_s: float) -> None:
        """Add this member to its own table and start the periodic timers.

        Each timer gets a random phase, so that members do not act in lockstep.
        """
        self._view.enter(self._own, now_s)
        config = self.config
        for tick, interval_s in (
            (ProbePeriod(), config.probe_interval_s),
            (PushPullTick(), config.push_pull_interval_s),
            (ReconnectTick(), config.reconnect_interval_s),
            (ReapTick(), config.reap_after_s / REAP_CHECKS),
        ):
            self._effects.append(StartTimer(tick, interval_s * self._rng.random()))

    def _handle_message(self, message: Message, source: Address, sender: str, now_s: float) -> None:
        match message:
            case Suspect() | Dead() if message.name == self.name and message.accuser == sender:
                self._handle_direct_accusation(message, source, sender, now_s)
            case Alive() | Suspect() | Dead() | Left():
                self._view.hear(message, now_s)
            case Vitals():
                self.vitals.hear(message)
            case UserEvent():
                self.events.hear(message, now_s)
            case Ping():
                self._detector.pinged(message, source, sender)
            case PingRequest():
                self._detector.asked_to_ping(message, source, sender)
            case Ack():
                self._detector.acked(message, sender, now_s)
            case Nack():
                self._detector.nacked(message, sender, now_s)
            case _:
                assert_never(message)

    def _handle_direct_accusation(self, claim: Suspect | Dead, source: Address, sender: str, now_s: float) -> None:
        """Handle a claim that this member is suspect or dead, received directly from the accuser.

        If the claim was already refuted, the accuser missed the refutation, so send it again.
        """
        own = self.own
        if claim.incarnation < own.incarnation and own.is_live:
            self._writer.send(source, sender, Alive(own.name, own.address, own.port, own.incarnation, own.meta))
        else:
            self._view.hear(claim, now_s)

    def _handle_timer(self, timer: Timer, now_s: float) -> None:
        match timer:
            case ProbePeriod():
                self._detector.next_period(now_s)
            case DirectProbeTimeout():
                self._detector.direct_overdue(timer, now_s)
            case ProbeVerdict():
                self._detector.verdict_due(timer, now_s)
            case RelayNack():
                self._detector.relay_overdue(timer)
            case RelayExpiry():
                self._detector.relay_expired(timer)
            case SuspicionTimeout():
                self._view.suspicion_over(timer, now_s)
            case GossipTick():
                self._gossip.tick(now_s)
            case VitalsTick():
                self._gossip.vitals_tick(now_s)
            case PushPullTick():
                self._anti_entropy.tick(now_s)
            case SettleTick():
                self._anti_entropy.sync(now_s)
            case ReconnectTick():
                self._anti_entropy.reconnect_tick(now_s)
            case ContactRetry():
                self._anti_entropy.contact_again(timer.name, now_s)
            case ReapTick():
                self._effects.append(StartTimer(ReapTick(), self.config.reap_after_s / REAP_CHECKS))
                if not self._view.leaving:
                    self._view.reap(now_s)
            case _:
                assert_never(timer)

    def _handle_exchange_request(self, event: ExchangeReceived, now_s: float) -> None:
        body: ExchangeBody
        match event.body:
            case PushPull() as state:
                self._anti_entropy.received(event.number, event.peer, state, now_s)
                return
            case StreamPing(target=target, host=host, port=port):
                own = self.own
                if (target, host, port) == (own.name, own.address, own.port):
                    body = StreamAck(self.name)
                else:
                    body = Refusal(f"this is {own.name} at {own.address}:{own.port}")
            case _:
                body = Refusal("expected a request, got a response")
        self._effects.append(AnswerExchange(event.number, body))

    def _handle_exchange_response(self, token: ExchangeToken, body: ExchangeBody, now_s: float) -> None:
        if not isinstance(token, ProbeExchange):
            self._anti_entropy.answered(token, body, now_s)
        elif isinstance(body, StreamAck):
            self._detector.stream_acked(token)

    def _collect_effects(self) -> list[Effect]:
        """Propagate member additions and removals to the components, and return the collected effects."""
        for effect in self._effects:
            match effect:
                case MemberChanged(member=member, previous=None):
                    self._detector.order.add(member.name)
                    self._gossip.order.add(member.name)
                case MemberReaped(name=name):
                    self._detector.order.forget(name)
                    self._gossip.order.forget(name)
                    self.vitals.forget(name)
                    self.events.forget(name)
                    self.round_trips.forget(name)
                    self.coordinates.forget(name)
                    self._anti_entropy.forget(name)
        if self._view.leaving and not self._leave_reported and self._is_leave_fully_gossiped():
            self._leave_reported = True
            self._effects.append(LeaveSpread())
        self._gossip.wake()
        effects = self._effects[:]
        self._effects.clear()
        return effects

    def _is_leave_fully_gossiped(self) -> bool:
        """Return whether the leave announcement has been gossiped often enough, or no other member is live."""
        return self.name not in self.news or not any(member.name != self.name for member in self.table.live())
