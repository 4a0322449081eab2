"""Outgoing links: one-way queues of messages to peers, which reconnect until they are no longer wanted."""

from __future__ import annotations

import random
from typing import Any

import structlog
import trio

from hivemind.peer.client import Dialler
from hivemind.peer.config import PeerConfig
from hivemind.peer.connection import Connection, ConnectionLost
from hivemind.peer.messages import LinkMessage, Ping, Pong, Refused
from hivemind.peer.metrics import Counters
from hivemind.peer.outbox import Outbox
from hivemind.peer.services import Services
from runtime.peers.errors import PeerError, PortClosed

log = structlog.get_logger()

_SEND_NOW_BYTES = 64 * 1024
"""The link's writer sends longer frames, because encrypting them would delay the caller."""
_POSTPONEMENTS_PER_INTERVAL = 8
"""How often in a ping interval messages may postpone the ping. It can be early by one such part."""
_PINGS_UNTIL_UNUSED = 3
"""A link counts as unused after this many pings without a message between them."""
_IMMEDIATE_REDIALS = 2
"""Dials without a pause after a connection ends. A dying process may still accept the first one, and then reset it."""


class Link:
    """The link to one peer. Its task dials, reports `up`, `down` and `refused` to the receiver, and dials again."""

    def __init__(
        self,
        node_id: str,
        dialler: Dialler,
        services: Services,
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
        """Queue a message. False if the link is down or its queue is full. Raises FrameTooLarge or TypeError."""
        if self._connection is None or self._outbox is None:
            return False
        frame = self._connection.encode(LinkMessage(body))
        if self._pings_since_message:
            self._resume()
        if not len(self._outbox) and _send_now(self._connection, self._outbox, frame):
            self._postpone_ping()
            return True
        if self._outbox.offer(frame):
            return True
        self._counters.link_messages_dropped += 1
        return False

    def stop(self) -> None:
        """End the link. `ended` is set once the receiver knows that it is down."""
        self._outbox = None
        self._scope.cancel()

    def peer_seen(self) -> None:
        """Dial again at once if the link waits for that: the peer has just connected to this node."""
        self._peer_seen.set()

    async def run(self, after: Link | None = None) -> None:
        """Keep the link until it is stopped.

        Begins when the older link `after` to the same peer has ended, so that the receiver gets its `down` first.
        """
        try:
            with self._scope:
                if after is not None:
                    await after.ended.wait()
                await self._keep()
        finally:
            self.ended.set()

    async def _keep(self) -> None:
        connection = await self._connect(was_up=False)
        while True:
            since_s = trio.current_time()
            await self._carry(connection)
            # A peer that closes each new connection must not cause a busy loop.
            await trio.sleep_until(since_s + self._config.redial_min_s)
            connection = await self._connect(was_up=True)

    async def _connect(self, *, was_up: bool) -> Connection:
        """Dial with backoff until it succeeds. If the link `was_up`, report the first refusal to the receiver."""
        delay_s, failures = self._config.redial_min_s, 0
        while True:
            self._peer_seen = trio.Event()
            try:
                return await self._dialler.dial(self.node_id, "link")
            except PeerError as error:
                self._report(str(error))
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

    async def _carry(self, connection: Connection) -> None:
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
                nursery.start_soon(self._write, connection, outbox, nursery.cancel_scope)
                nursery.start_soon(self._ping, connection, outbox)
                reason = await self._watch(connection)
                nursery.cancel_scope.cancel()
        finally:
            self._connection = self._outbox = None
            log.info("link_down", peer=self.node_id, reason=reason)
            if receiver is not None:
                receiver.down(self.node_id)
            await connection.aclose()

    async def _write(self, connection: Connection, outbox: Outbox, scope: trio.CancelScope) -> None:
        try:
            while True:
                await connection.send_bytes(await outbox.take())
                self._postpone_ping()
        except ConnectionLost:
            scope.cancel()

    async def _ping(self, connection: Connection, outbox: Outbox) -> None:
        """Send a ping after each interval without another message."""
        ping = connection.encode(Ping())
        while True:
            with trio.move_on_after(self._ping_pause_s) as self._ping_timer:
                await trio.sleep_forever()
            self._pings_since_message += 1
            if len(outbox) or not _send_now(connection, outbox, ping):
                outbox.offer(ping)

    @property
    def _ping_pause_s(self) -> float:
        is_unused = self._pings_since_message >= _PINGS_UNTIL_UNUSED
        return self._config.unused_ping_interval_s if is_unused else self._config.ping_interval_s

    def _resume(self) -> None:
        """Return to the short timeouts of a link in use, because a message is sent."""
        now_s, config = trio.current_time(), self._config
        self._pings_since_message = 0
        self._ping_timer.deadline = now_s + config.ping_interval_s
        self._silence.deadline = min(self._silence.deadline, now_s + config.link_silence_s)

    def _postpone_ping(self) -> None:
        """Restart the ping's timer after a message. Not after each one, because setting a deadline costs time."""
        now_s = trio.current_time()
        if now_s - self._ping_postponed_s >= self._config.ping_interval_s / _POSTPONEMENTS_PER_INTERVAL:
            self._ping_postponed_s = now_s
            self._ping_timer.deadline = now_s + self._config.ping_interval_s

    async def _watch(self, connection: Connection) -> str:
        """Receive pongs, with which the peer answers all messages. Returns the reason for the end of the link."""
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

    def _report(self, problem: str) -> None:
        if problem != self._last_problem:
            log.info("link_cannot_connect", peer=self.node_id, reason=problem)
            self._last_problem = problem


def _send_now(connection: Connection, outbox: Outbox, frame: bytes) -> bool:
    """Send at once, without the link's writer. The writer sends the rest if the kernel's buffer is full."""
    if len(frame) > _SEND_NOW_BYTES:
        return False
    try:
        sent = connection.send_now(frame)
    except ConnectionLost:
        # The link's writer gets the same error, and ends the link.
        return False
    if connection.has_unsent:
        outbox.offer(b"")
    return sent


class Links:
    """All outgoing links of this node."""

    def __init__(
        self,
        dialler: Dialler,
        services: Services,
        config: PeerConfig,
        counters: Counters,
        rng: random.Random,
    ) -> None:
        self._dialler = dialler
        self._services = services
        self._config = config
        self._counters = counters
        self._rng = rng
        self._links: dict[str, Link] = {}
        self._ending: dict[str, Link] = {}
        self._nursery: trio.Nursery | None = None

    @property
    def open_count(self) -> int:
        return sum(link.is_up for link in self._links.values())

    def start(self, nursery: trio.Nursery) -> None:
        """Start the links that were requested before. Later ones start at once."""
        self._nursery = nursery
        for link in self._links.values():
            nursery.start_soon(self._run, link, None)

    def stop(self) -> None:
        """Start no more links, because the nursery has ended."""
        self._nursery = None

    def connect(self, node_id: str) -> None:
        """Keep a link to the node. Does nothing if there is one."""
        if node_id in self._links:
            return
        link = Link(node_id, self._dialler, self._services, self._config, self._counters, self._rng)
        self._links[node_id] = link
        if self._nursery is not None:
            self._nursery.start_soon(self._run, link, self._ending.get(node_id))

    def disconnect(self, node_id: str) -> None:
        """End the link to the node. The receiver gets its `down` soon afterwards."""
        link = self._links.pop(node_id, None)
        if link is not None and self._nursery is not None:
            self._ending[node_id] = link
            link.stop()

    def peer_seen(self, node_id: str) -> None:
        """Note that the node has connected to this one, so it can be reached."""
        self._services.contact(node_id)
        if node_id in self._links:
            self._links[node_id].peer_seen()

    def send(self, node_id: str, body: Any) -> bool:
        link = self._links.get(node_id)
        return link is not None and link.send(body)

    async def _run(self, link: Link, after: Link | None) -> None:
        await link.run(after)
        if self._ending.get(link.node_id) is link:
            del self._ending[link.node_id]
