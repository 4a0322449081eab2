"""Runs the I/O-free SWIM state machine (`Swim`) on trio, supplying time, randomness and the network.

Each datagram, timer and application call becomes an input to `Swim.handle`. The returned effects are performed
immediately and without blocking: datagrams go through a bounded queue, and exchanges (request and response over a
stream) run as tasks in the driver's nursery.
"""

import random
from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from types import MappingProxyType
from typing import assert_never

import structlog
import trio

from membership.anti_entropy import PUSH_PULL_EXCHANGE
from membership.changes import Subscribers, Subscription
from membership.codec import decode_exchange, encode_exchange, open_packet, seal_packet
from membership.config import SwimConfig
from membership.coordinates import Coordinate
from membership.effects import (
    AnswerExchange,
    Change,
    Effect,
    Exchange,
    JoinExchange,
    JoinOutcome,
    LeaveSpread,
    MemberChanged,
    MemberConflict,
    MemberReaped,
    ReserveIncarnations,
    Send,
    StartTimer,
    UserEventHeard,
    VitalsChanged,
)
from membership.errors import CodecError, ExchangeRefused, NotRunning
from membership.health import Health, Traffic, snapshot
from membership.inputs import (
    Contact,
    ExchangeAnswered,
    ExchangeFailed,
    ExchangeReceived,
    Input,
    Join,
    Leave,
    PacketReceived,
    Peer,
    SendEvent,
    SetMeta,
    SetVitals,
    Start,
    TimerFired,
)
from membership.joining import JoinReport, Joins
from membership.key_distribution import KEYS_EXCHANGE, KeyDistribution, KeyReport, SaveKeyring
from membership.keyring import Keyring
from membership.member import Address, Member
from membership.messages import ExchangeBody, KeyOperation, KeyRequest, PushPull, Refusal
from membership.probe import PING_EXCHANGE
from membership.store import IncarnationSaver, IncarnationStore
from membership.swim import Swim, check_meta, check_vitals
from membership.timer_queue import TimerQueue
from membership.timers import Timer
from membership.transport import PacketTransport, StreamExchange

EXCHANGE_KINDS = (PUSH_PULL_EXCHANGE, PING_EXCHANGE, KEYS_EXCHANGE)
"""The exchange kinds that `Membership.serve_exchange` handles."""

SEND_QUEUE_PACKETS = 1024
"""Capacity of the send queue. Excess packets are dropped, which the protocol tolerates."""

SENT_AT_ONCE = 16
"""Maximum number of packets sent per event loop iteration."""

MOST_CAUGHT_UP = 4096
"""Maximum number of packets drained after the process was paused. More than the receive buffer holds."""

log = structlog.get_logger()


class Membership:
    """The local member of a gossip cluster. Start `run` in a nursery before using the other methods."""

    def __init__(
        self,
        config: SwimConfig,
        *,
        name: str,
        address: Address,
        meta: bytes,
        keyring: Keyring,
        packets: PacketTransport,
        exchange: StreamExchange,
        incarnations: IncarnationStore,
        rng: random.Random,
        save_keyring: SaveKeyring | None = None,
    ) -> None:
        """Create the member.

        `address` is where other members reach this one. `save_keyring` is called to persist the keyring after another
        member has changed it. Raises `ConfigError`, `MetaTooLarge`, and any error of `incarnations.load`.
        """
        self.name = name
        self.keyring = keyring
        self._swim = Swim(
            config,
            name=name,
            address=address,
            meta=meta,
            incarnation=incarnations.load() + 1,
            rng=rng,
        )
        self._packets = packets
        self._exchange = exchange
        self._key_distribution = KeyDistribution(name, keyring, exchange, save_keyring)
        self._subscribers = Subscribers()
        self._before_start: dict[type[Input], Input] = {}
        self._nursery: trio.Nursery | None = None
        self._outgoing, self._outbox = trio.open_memory_channel[Send](SEND_QUEUE_PACKETS)
        self._timers = TimerQueue()
        self._joins = Joins()
        self._other_keys: set[str] = set()
        self._leave_spread = trio.Event()
        self._answers: dict[int, ExchangeBody] = {}
        self._exchanges_served = 0
        self._traffic = Traffic()
        self._saver = IncarnationSaver(incarnations)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the protocol until cancelled. To leave the cluster gracefully, await `leave` first."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                self._feed_state_machine(Start())
                # Reserve the incarnation before the first packet. Otherwise it could be used again after a crash.
                await self._saver.flush()
                nursery.start_soon(self._saver.run)
                for early in self._before_start.values():
                    self._feed_state_machine(early)
                nursery.start_soon(self._send_packets)
                nursery.start_soon(self._receive_packets)
                nursery.start_soon(self._timers.run, self._on_timer_fired, self._handle_packet_backlog)
                task_status.started()
                await trio.sleep_forever()
            finally:
                self._nursery = None
                self._joins.abandon()

    @property
    def members(self) -> Mapping[str, Member]:
        """Live view of all known members by name, including this one and dead or left ones. Empty before `run`."""
        return MappingProxyType(self._swim.table.members)

    @property
    def vitals(self) -> Mapping[str, bytes]:
        """Live view of the latest vitals (application metrics) of each member that has announced any."""
        return MappingProxyType(self._swim.vitals.data)

    def rtt_s(self, name: str) -> float | None:
        """Return the smoothed round-trip time to a member, or None if it was never probed."""
        return self._swim.round_trips.get(name)

    def changes(self, *, vitals: bool = True) -> AbstractAsyncContextManager[Subscription]:
        """Subscribe to membership changes.

        Usage: `async with membership.changes() as changes: async for change in changes: …`

        The changes begin when the context is entered. A slow subscriber only gets the latest change to each member. If
        `vitals` is false, `VitalsChanged` is not delivered; in a large cluster, nearly all changes are of that type.
        """
        return self._subscribers.subscribe(vitals=vitals)

    async def join(self, peers: Sequence[Peer]) -> JoinReport:
        """Join the cluster by exchanging state with each peer, and report which peers failed and why.

        Raises `NotRunning`.
        """
        self._require_nursery()
        chosen = {peer.name: peer for peer in peers}
        joining = self._joins.begin(chosen)
        try:
            if chosen:
                self._feed_state_machine(Join(tuple(chosen.values())))
                await joining.done.wait()
        finally:
            self._joins.end(joining)
        for peer in self._other_keys.intersection(joining.joined):
            await self._adopt_peer_keyring(peer)
        return JoinReport(tuple(joining.joined), joining.failed)

    def contact(self, name: str) -> None:
        """Record that the application has had contact with the named member.

        If that member is considered dead, exchange state with it immediately, so that a partition heals before the next
        reconnect attempt.
        """
        if self._nursery is not None:
            self._feed_state_machine(Contact(name))

    async def leave(self, *, timeout_s: float) -> None:
        """Announce that this member is leaving, and wait up to `timeout_s` for the announcement to spread.

        Raises `NotRunning`.
        """
        self._require_nursery()
        self._feed_state_machine(Leave())
        with trio.move_on_after(timeout_s):
            await self._leave_spread.wait()

    def set_meta(self, meta: bytes) -> None:
        """Announce new metadata for this member (at most 512 bytes). Raises `MetaTooLarge`."""
        check_meta(meta)
        self._handle_or_defer_input(SetMeta(meta))

    def set_vitals(self, vitals: bytes) -> None:
        """Announce new vitals (application metrics, at most 256 bytes). Raises `MetaTooLarge`."""
        check_vitals(vitals)
        self._handle_or_defer_input(SetVitals(vitals))

    def send_event(self, name: str, payload: bytes) -> None:
        """Broadcast an event of at most 512 bytes to the subscribers of all members, including this one.

        `name` follows the same rules as a member name. Raises `MetaTooLarge`, `CodecError` or `NotRunning`.
        """
        self._require_nursery()
        self._feed_state_machine(SendEvent(name, payload))

    def distance_s(self, one: str, other: str) -> float | None:
        """Return the estimated round-trip time between two members, or None if either coordinate is unknown."""
        return self._swim.coordinates.distance_s(one, other)

    def coordinates(self) -> dict[str, Coordinate]:
        """Return a copy of all known network coordinates by member name, including this member's."""
        return self._swim.coordinates.known()

    async def change_keys(
        self, operation: KeyOperation, key: bytes = b"", *, timeout_s: float, without: Collection[str] = ()
    ) -> KeyReport:
        """Install, use, remove or list encryption keys on every live member (see `key_distribution.py`).

        Members in `without` are skipped. The report gives the reason for each member that failed. Raises `NotRunning`.
        """
        self._require_nursery()
        live = [member.name for member in self._swim.table.live() if member.name not in without]
        return await self._key_distribution.change(operation, key, members=live, timeout_s=timeout_s)

    async def serve_exchange(self, peer: str, kind: str, payload: bytes) -> bytes:
        """Respond to a stream request from the authenticated member `peer`. Raises `CodecError`, `NotRunning`.

        `kind` is one of `membership.EXCHANGE_KINDS`. It is not needed here, because the payload has its own type.
        """
        await trio.lowlevel.checkpoint()
        self._require_nursery()
        body = decode_exchange(payload)
        if isinstance(body, KeyRequest):
            return encode_exchange(await self._key_distribution.serve(body))
        if isinstance(body, PushPull):
            self._fetch_peer_keys_if_behind(peer, body, joining=False)
        self._exchanges_served += 1
        number = self._exchanges_served
        self._feed_state_machine(ExchangeReceived(number, peer, body))
        return self._encode_signed_exchange(self._answers.pop(number))

    def health(self) -> Health:
        """Return a snapshot of this member's metrics."""
        return snapshot(self._swim, self._traffic)

    def _require_nursery(self) -> trio.Nursery:
        if self._nursery is None:
            raise NotRunning("Membership.run is not in progress")
        return self._nursery

    def _handle_or_defer_input(self, event: Input) -> None:
        if self._nursery is None:
            self._before_start[type(event)] = event
        else:
            self._feed_state_machine(event)

    def _on_timer_fired(self, timer: Timer) -> None:
        self._feed_state_machine(TimerFired(timer))

    def _feed_state_machine(self, event: Input) -> None:
        for effect in self._swim.handle(event, trio.current_time()):
            self._perform_effect(effect)

    def _perform_effect(self, effect: Effect) -> None:
        match effect:
            case Send():
                self._queue_packet(effect)
            case StartTimer():
                self._timers.start(effect.timer, effect.delay_s)
            case Exchange():
                self._require_nursery().start_soon(self._run_exchange, effect)
            case AnswerExchange():
                self._answers[effect.number] = effect.body
            case JoinOutcome():
                self._joins.outcome(effect)
            case LeaveSpread():
                self._leave_spread.set()
            case ReserveIncarnations():
                self._saver.reserve(effect.upto)
            case MemberChanged() | MemberReaped() | MemberConflict() | VitalsChanged() | UserEventHeard():
                self._log_change(effect)
                self._subscribers.publish(effect)
            case _:
                assert_never(effect)

    def _queue_packet(self, effect: Send) -> None:
        try:
            self._outgoing.send_nowait(effect)
        except trio.WouldBlock:
            self._traffic.packets_dropped += 1

    def _log_change(self, change: Change) -> None:
        match change:
            case MemberChanged(member=member, previous=previous) if previous is not member.state:
                log.info(
                    "member_" + member.state.word,
                    member=member.name,
                    incarnation=member.incarnation,
                    previous=None if previous is None else previous.word,
                )
            case MemberConflict():
                log.warning(
                    "member_name_conflict", member=change.name, believed=change.believed, claimed=change.claimed
                )

    async def _run_exchange(self, question: Exchange) -> None:
        """Perform an `Exchange` effect, and pass the response or an `ExchangeFailed` to the state machine."""
        answer: Input
        try:
            payload = await self._exchange.exchange(
                question.name, question.kind, self._encode_signed_exchange(question.body), timeout_s=question.timeout_s
            )
            body = decode_exchange(payload)
            if isinstance(body, Refusal):
                raise ExchangeRefused(body.reason)
            if isinstance(body, PushPull):
                self._fetch_peer_keys_if_behind(question.name, body, joining=isinstance(question.token, JoinExchange))
            answer = ExchangeAnswered(question.token, body)
        except Exception as error:
            answer = ExchangeFailed(question.token, str(error) or type(error).__name__)
            log.debug("exchange_failed", member=question.name, kind=question.kind, reason=answer.reason)
        self._feed_state_machine(answer)

    def _encode_signed_exchange(self, body: ExchangeBody) -> bytes:
        if isinstance(body, PushPull):
            body = self._key_distribution.sign(body)
        return encode_exchange(body)

    def _fetch_peer_keys_if_behind(self, peer: str, state: PushPull, *, joining: bool) -> None:
        """Arrange to fetch the peer's keys if this member missed a key rotation while offline or partitioned."""
        if joining and self._key_distribution.differs(state):
            self._other_keys.add(peer)
        elif not joining and self._key_distribution.is_behind(state):
            self._require_nursery().start_soon(self._adopt_peer_keyring, peer)

    async def _send_packets(self) -> None:
        async for effect in self._outbox:
            await self._encrypt_and_send_packet(effect)
            for _ in range(min(self._outbox.statistics().current_buffer_used, SENT_AT_ONCE - 1)):
                await self._encrypt_and_send_packet(self._outbox.receive_nowait())

    async def _encrypt_and_send_packet(self, effect: Send) -> None:
        try:
            await self._packets.send(seal_packet(self.keyring, effect.packet), effect.target)
        except OSError as error:
            self._traffic.packets_dropped += 1
            log.debug("packet_not_sent", target=effect.target, reason=str(error))

    async def _receive_packets(self) -> None:
        while True:
            self._on_datagram(*await self._packets.receive())

    def _handle_packet_backlog(self) -> None:
        """Handle the packets that arrived while the process was paused."""
        for _ in range(MOST_CAUGHT_UP):
            arrived = self._packets.receive_nowait()
            if arrived is None:
                return
            self._on_datagram(*arrived)

    def _on_datagram(self, datagram: bytes, source: Address) -> None:
        self._traffic.packets_received += 1
        self._traffic.bytes_received += len(datagram)
        try:
            packet = open_packet(self.keyring, datagram)
        except CodecError as error:
            self._traffic.packets_rejected += 1
            log.debug("packet_rejected", source=source, reason=str(error))
            return
        self._feed_state_machine(PacketReceived(source, packet))

    async def _adopt_peer_keyring(self, peer: str) -> None:
        """Replace this member's keyring with a peer's, after a missed key rotation."""
        self._other_keys.discard(peer)
        try:
            await self._key_distribution.catch_up(peer, timeout_s=self._swim.config.exchange_timeout_s)
        except Exception as error:
            # Until the next push-pull triggers a retry, other members can hear this member only over streams.
            log.warning("keys_not_fetched", member=peer, reason=str(error) or type(error).__name__)
