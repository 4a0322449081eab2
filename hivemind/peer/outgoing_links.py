"""Outgoing links: one-way message queues to peer nodes, which reconnect automatically until they are closed."""

import random
from typing import Any

import structlog
import trio

from hivemind.peer.client import Dialler
from hivemind.peer.config import PeerConfig
from hivemind.peer.connection import Connection, ConnectionLost
from hivemind.peer.handler_registry import HandlerRegistry
from hivemind.peer.messages import LinkMessage, Ping, Pong, Refused
from hivemind.peer.metrics import Counters
from hivemind.peer.outbox import Outbox
from runtime.peers.errors import PeerError, PortClosed

log = structlog.get_logger()

_SEND_NOW_BYTES = 64 * 1024
"""Larger frames are left to the link's writer task, because encrypting them would delay the caller."""
_POSTPONEMENTS_PER_INTERVAL = 8
"""The maximum number of times per ping interval that sending a message resets the ping timer.

A ping can therefore be sent early, by up to the interval divided by this number.
"""
_PINGS_UNTIL_UNUSED = 3
"""A link counts as idle after this many consecutive pings without a message."""
_IMMEDIATE_REDIALS = 2
"""Reconnect attempts without backoff after a connection ends.

A dying process may still accept the first connection, and then reset it.
"""


class OutgoingLink:
    """The outgoing link to one peer.

    Its task connects, reports `up`, `down` and `refused` events to the receiver, and reconnects.
    """

    def __init__(
        self,
        node_id: str,
        dialler: Dialler,
        services: HandlerRegistry,
        config: PeerConfig,
        counters: Counters,
        rng: random.Random,
    ) -> None:
        self.node_id = node_id
        self.ended = trio.Event()
        self._dialler = dialler
        self._services = services
        self._config = config
        self._counters = counters
        self._rng = rng
        self._scope = trio.CancelScope()
        self._connection: Connection | None = None
        self._outbox: Outbox | None = None
        self._last_problem = ""
        self._peer_seen = trio.Event()
        self._ping_postponed_s = 0.0
        self._ping_timer = trio.CancelScope()
        self._pings_since_message = 0
        self._silence = trio.CancelScope()

    @property
    def is_up(self) -> bool:
        return self._outbox is not None

    def send(self, body: Any) -> bool:
        """Queue a message. Return False if the link is down or its queue is full.

        Raises `FrameTooLarge` or TypeError if the message cannot be encoded.
        """
        if self._connection is None or self._outbox is None:
            return False
        frame = self._connection.encode(LinkMessage(body))
        if self._pings_since_message:
            self._restore_short_timeouts()
        if not len(self._outbox) and _try_send_bypassing_queue(self._connection, self._outbox, frame):
            self._postpone_ping()
            return True
        if self._outbox.try_put(frame):
            return True
        self._counters.link_messages_dropped += 1
        return False

    def stop(self) -> None:
        """Close the link. `ended` is set once the receiver has been told that the link is down."""
        self._outbox = None
        self._scope.cancel()

    def skip_reconnect_backoff(self) -> None:
        """Skip the reconnect backoff, because the peer has just connected to this node."""
        self._peer_seen.set()

    async def run(self, after: OutgoingLink | None = None) -> None:
        """Keep the link connected until it is stopped.

        First waits for `after`, the previous link to the same peer, to end, so that the receiver gets that link's
        `down` event first.
        """
        try:
            with self._scope:
                if after is not None:
                    await after.ended.wait()
                await self._stay_connected()
        finally:
            self.ended.set()

    async def _stay_connected(self) -> None:
        connection = await self._connect_with_backoff(was_up=False)
        while True:
            since_s = trio.current_time()
            await self._run_connection(connection)
            # A peer that closes each new connection must not cause a busy loop.
            await trio.sleep_until(since_s + self._config.redial_min_s)
            connection = await self._connect_with_backoff(was_up=True)

    async def _connect_with_backoff(self, *, was_up: bool) -> Connection:
        """Connect, retrying with backoff. If the link `was_up`, report the first refused connection to the receiver."""
        delay_s, failures = self._config.redial_min_s, 0
        while True:
            self._peer_seen = trio.Event()
            try:
                return await self._dialler.dial(self.node_id, "link")
            except PeerError as error:
                self._log_connect_failure(str(error))
                if was_up and isinstance(error, PortClosed):
                    was_up = False
                    if self._services.receiver is not None:
                        self._services.receiver.refused(self.node_id)
            failures += 1
            if was_up and failures < _IMMEDIATE_REDIALS:
                continue
            pause_s = delay_s * self._rng.uniform(0.5, 1.0)
            delay_s = min(delay_s * 2, self._config.redial_max_s)
            with trio.move_on_after(pause_s):
                await self._peer_seen.wait()
                delay_s = self._config.redial_min_s

    async def _run_connection(self, connection: Connection) -> None:
        outbox = Outbox(
            max_frames=self._config.link_queue_frames,
            max_bytes=self._config.link_queue_bytes,
            batch_bytes=self._config.batch_bytes,
        )
        receiver = self._services.receiver
        reason = "the link was ended"
        self._connection, self._outbox, self._last_problem = connection, outbox, ""
        self._pings_since_message = 0
        log.info("link_up", peer=self.node_id)
        self._services.contact(self.node_id)
        if receiver is not None:
            receiver.up(self.node_id)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write_queued_frames, connection, outbox, nursery.cancel_scope)
                nursery.start_soon(self._ping_while_idle, connection, outbox)
                reason = await self._wait_for_link_failure(connection)
                nursery.cancel_scope.cancel()
        finally:
            self._connection = self._outbox = None
            log.info("link_down", peer=self.node_id, reason=reason)
            if receiver is not None:
                receiver.down(self.node_id)
            await connection.aclose()

    async def _write_queued_frames(self, connection: Connection, outbox: Outbox, scope: trio.CancelScope) -> None:
        try:
            while True:
                await connection.send_bytes(await outbox.take_batch())
                self._postpone_ping()
        except ConnectionLost:
            scope.cancel()

    async def _ping_while_idle(self, connection: Connection, outbox: Outbox) -> None:
        """Send a ping whenever no other message has been sent for one interval."""
        ping = connection.encode(Ping())
        while True:
            with trio.move_on_after(self._ping_pause_s) as self._ping_timer:
                await trio.sleep_forever()
            self._pings_since_message += 1
            if len(outbox) or not _try_send_bypassing_queue(connection, outbox, ping):
                outbox.try_put(ping)

    @property
    def _ping_pause_s(self) -> float:
        is_unused = self._pings_since_message >= _PINGS_UNTIL_UNUSED
        return self._config.unused_ping_interval_s if is_unused else self._config.ping_interval_s

    def _restore_short_timeouts(self) -> None:
        """Switch from the idle timeouts back to the short ones, because a message is being sent."""
        now_s, config = trio.current_time(), self._config
        self._pings_since_message = 0
        self._ping_timer.deadline = now_s + config.ping_interval_s
        self._silence.deadline = min(self._silence.deadline, now_s + config.link_silence_s)

    def _postpone_ping(self) -> None:
        """Reset the ping timer after a message. This is rate-limited, because setting a deadline is expensive."""
        now_s = trio.current_time()
        if now_s - self._ping_postponed_s >= self._config.ping_interval_s / _POSTPONEMENTS_PER_INTERVAL:
            self._ping_postponed_s = now_s
            self._ping_timer.deadline = now_s + self._config.ping_interval_s

    async def _wait_for_link_failure(self, connection: Connection) -> str:
        """Receive the peer's pongs until the link fails, and return the reason. The peer sends pongs for any data."""
        while True:
            heard_s = trio.current_time()
            silence_s = self._config.link_silence_s + self._ping_pause_s - self._config.ping_interval_s
            with trio.move_on_at(heard_s + silence_s) as self._silence:
                try:
                    match await connection.receive():
                        case Pong():
                            continue
                        case Refused(_, text):
                            return text
                        case None:
                            return "it closed the connection"
                        case other:
                            return f"it sent {type(other).__name__} on a link"
                except ConnectionLost as error:
                    return str(error)
            if self._silence.cancelled_caught:
                return f"it has been silent for {trio.current_time() - heard_s:.1f} s"

    def _log_connect_failure(self, problem: str) -> None:
        if problem != self._last_problem:
            log.info("link_cannot_connect", peer=self.node_id, reason=problem)
            self._last_problem = problem


def _try_send_bypassing_queue(connection: Connection, outbox: Outbox, frame: bytes) -> bool:
    """Try to send a frame immediately, bypassing the link's writer task. Return whether it was accepted.

    The writer sends the remainder if the kernel's buffer is full.
    """
    if len(frame) > _SEND_NOW_BYTES:
        return False
    try:
        sent = connection.send_now(frame)
    except ConnectionLost:
        # The link's writer gets the same error, and ends the link.
        return False
    if connection.has_unsent:
        outbox.try_put(b"")
    return sent


class OutgoingLinks:
    """All outgoing links of this node."""

    def __init__(
        self,
        dialler: Dialler,
        services: HandlerRegistry,
        config: PeerConfig,
        counters: Counters,
        rng: random.Random,
    ) -> None:
        self._dialler = dialler
        self._services = services
        self._config = config
        self._counters = counters
        self._rng = rng
        self._links: dict[str, OutgoingLink] = {}
        self._ending: dict[str, OutgoingLink] = {}
        self._nursery: trio.Nursery | None = None

    @property
    def open_count(self) -> int:
        return sum(link.is_up for link in self._links.values())

    def start(self, nursery: trio.Nursery) -> None:
        """Start the links that have been requested so far. Links requested later start immediately."""
        self._nursery = nursery
        for link in self._links.values():
            nursery.start_soon(self._run_and_discard_link, link, None)

    def stop_starting_links(self) -> None:
        """Stop starting new links, because the nursery has closed."""
        self._nursery = None

    def connect(self, node_id: str) -> None:
        """Open a link to the node, unless there already is one."""
        if node_id in self._links:
            return
        link = OutgoingLink(node_id, self._dialler, self._services, self._config, self._counters, self._rng)
        self._links[node_id] = link
        if self._nursery is not None:
            self._nursery.start_soon(self._run_and_discard_link, link, self._ending.get(node_id))

    def disconnect(self, node_id: str) -> None:
        """Close the link to the node. The receiver gets a `down` event soon afterwards."""
        link = self._links.pop(node_id, None)
        if link is not None and self._nursery is not None:
            self._ending[node_id] = link
            link.stop()

    def on_peer_seen(self, node_id: str) -> None:
        """Record that the node has connected to this one, and is therefore reachable."""
        self._services.contact(node_id)
        if node_id in self._links:
            self._links[node_id].skip_reconnect_backoff()

    def send(self, node_id: str, body: Any) -> bool:
        link = self._links.get(node_id)
        return link is not None and link.send(body)

    async def _run_and_discard_link(self, link: OutgoingLink, after: OutgoingLink | None) -> None:
        await link.run(after)
        if self._ending.get(link.node_id) is link:
            del self._ending[link.node_id]
