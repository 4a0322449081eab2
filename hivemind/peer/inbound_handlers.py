"""The server side of peer RPCs, message links and streams, after a connection's handshake has completed."""

import structlog
import trio

from hivemind.peer.config import PeerConfig
from hivemind.peer.connection import Connection, ConnectionLost
from hivemind.peer.handler_registry import HandlerRegistry, LinkReceiver
from hivemind.peer.messages import (
    REMOVED,
    Cancel,
    Failure,
    LinkMessage,
    Message,
    Ping,
    Pong,
    Refused,
    Request,
    Response,
)
from hivemind.peer.metrics import Counters
from hivemind.peer.outbox import Outbox
from hivemind.peer.resumable_calls import ResumableCalls
from hivemind.peer.stream import PeerStream, finish_stream
from runtime.network.send_queue import widen_send_queue
from runtime.peers.errors import FrameTooLarge, PeerRefusal

log = structlog.get_logger()


class InboundRpcServer:
    """Serves the RPCs on one connection. Handlers run concurrently, up to a limit."""

    def __init__(
        self,
        connection: Connection,
        peer: str,
        services: HandlerRegistry,
        resumable: ResumableCalls,
        config: PeerConfig,
        counters: Counters,
    ) -> None:
        self._resumable = resumable
        self._connection = connection
        self._peer = peer
        self._services = services
        self._config = config
        self._counters = counters
        self._running: dict[int, tuple[trio.CancelScope, bytes]] = {}
        """The cancel scope and the resumption token of each running call, by call ID."""
        self._slots = trio.Semaphore(config.max_handlers_per_connection)
        self._outbox = Outbox(
            max_frames=4 * config.max_calls_per_peer,
            max_bytes=config.rpc_queue_bytes,
            batch_bytes=config.batch_bytes,
        )

    async def run(self) -> None:
        """Serve calls until the peer closes the connection. Raises `ConnectionLost`."""
        lost: ConnectionLost | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_queued_responses, nursery.cancel_scope)
            try:
                await self._read_requests(nursery)
            except ConnectionLost as error:
                lost = error
            nursery.cancel_scope.cancel()
        if lost is not None:
            raise lost

    async def _read_requests(self, nursery: trio.Nursery) -> None:
        while True:
            messages: list[Message] | None = None
            with trio.move_on_after(self._config.rpc_server_idle_s) as scope:
                messages = await self._connection.receive_batch()
            if scope.cancelled_caught and self._running:
                continue
            if messages is None:
                return
            if not messages and not len(self._outbox):
                # Part of a large request arrived. The caller's ping is queued behind it, so send the pong now.
                self._outbox.try_put(self._connection.encode(Pong()))
            for message in messages:
                await self._dispatch(message, nursery)

    async def _dispatch(self, message: Message, nursery: trio.Nursery) -> None:
        match message:
            case Request(call_id) if call_id in self._running:
                raise ConnectionLost(f"it used the call id {call_id} twice")
            case Request(call_id) if len(self._running) >= 2 * self._config.max_calls_per_peer:
                busy = Failure(call_id, "busy", "too many calls in flight")
                await self._outbox.put(self._connection.encode(busy))
            case Request() as request:
                scope = trio.CancelScope()
                self._running[request.id] = scope, request.token
                nursery.start_soon(self._handle_request, request, scope)
            case Cancel(call_id):
                if call_id in self._running:
                    scope, token = self._running[call_id]
                    scope.cancel()
                    self._resumable.cancel(self._peer, token)
            case Ping():
                self._outbox.try_put(self._connection.encode(Pong()))
            case Refused(_, text):
                raise ConnectionLost(f"it refused us: {text}")
            case other:
                raise ConnectionLost(f"it sent {type(other).__name__} on a connection for calls")

    async def _handle_request(self, request: Request, scope: trio.CancelScope) -> None:
        try:
            with scope:
                async with self._slots:
                    frame = await self._build_response(request)
                await self._outbox.put(frame)
        finally:
            del self._running[request.id]

    async def _build_response(self, request: Request) -> bytes:
        self._counters.calls_served += 1
        # Check on every call: a connection outlives its node's removal, and would otherwise serve keys issued after it.
        if (reason := self._services.why_removed(self._peer)) is not None:
            return self._connection.encode(Failure(request.id, REMOVED, reason))
        try:
            if request.token:
                body = await self._resumable.serve(self._peer, request)
            else:
                body = await self._services.call(self._peer, request.service, request.body, request.index)
            return self._connection.encode(Response(request.id, body))
        except PeerRefusal as refusal:
            return self._connection.encode(Failure(request.id, refusal.code, refusal.message))
        except FrameTooLarge as error:
            return self._connection.encode(Failure(request.id, "too_large", f"the response is {error}"))
        except (TypeError, ValueError, OverflowError) as error:
            log.error("peer_answer_not_plain", service=request.service, exc_info=error)
            text = f"the response of {request.service} cannot be encoded"
            return self._connection.encode(Failure(request.id, "internal", text))

    async def _write_queued_responses(self, scope: trio.CancelScope) -> None:
        try:
            while True:
                await self._connection.send_bytes(await self._outbox.take_batch())
        except ConnectionLost:
            scope.cancel()


class InboundLinks:
    """Receives messages on incoming links (one-way queues). A peer's new link replaces its previous one."""

    def __init__(self, services: HandlerRegistry, config: PeerConfig) -> None:
        self._services = services
        self._config = config
        self._scopes: dict[str, trio.CancelScope] = {}

    def list_peers(self) -> set[str]:
        """Return the nodes whose link is open."""
        return set(self._scopes)

    def close(self, peer: str) -> None:
        """End the peer's link, if it has one."""
        if peer in self._scopes:
            self._scopes[peer].cancel()

    async def run(self, connection: Connection, peer: str, receiver: LinkReceiver) -> None:
        """Deliver messages to `receiver` until the link closes or stays silent for too long.

        Raises `ConnectionLost`.
        """
        self.close(peer)
        with trio.CancelScope() as scope:
            self._scopes[peer] = scope
            try:
                await self._receive(connection, peer, receiver)
            finally:
                if self._scopes.get(peer) is scope:
                    del self._scopes[peer]

    async def _receive(self, connection: Connection, peer: str, receiver: LinkReceiver) -> None:
        pong_after_s = 0.0
        # The deadline is not moved for each message, because that would cost as much as decoding the message.
        with trio.CancelScope(deadline=trio.current_time() + 4 * self._config.link_silence_s) as scope:
            while True:
                messages = await connection.receive_batch()
                if messages is None:
                    return
                if self._deliver_and_detect_ping(messages, peer, receiver):
                    pong_after_s = 0.0
                # Respond to any data with a pong, because the peer's ping may wait behind a long queue.
                now_s = trio.current_time()
                if now_s >= pong_after_s:
                    pong_after_s = now_s + self._config.ping_interval_s / 2
                    scope.deadline = now_s + 4 * self._config.link_silence_s
                    await connection.send(Pong())

    @staticmethod
    def _deliver_and_detect_ping(messages: list[Message], peer: str, receiver: LinkReceiver) -> bool:
        """Deliver messages to `receiver`, and return whether one of them was a ping. Raises `ConnectionLost`."""
        pinged = False
        for message in messages:
            match message:
                case LinkMessage(body):
                    receiver.on_message(peer, body)
                case Ping():
                    pinged = True
                case Refused(_, text):
                    raise ConnectionLost(f"it refused us: {text}")
                case other:
                    raise ConnectionLost(f"it sent {type(other).__name__} on a link")
        return pinged


async def serve_stream(connection: Connection, peer: str, services: HandlerRegistry, config: PeerConfig) -> None:
    """Read a stream's request from the connection, and run its handler. Raises `ConnectionLost` if none arrives."""
    request = None
    with trio.move_on_after(config.handshake_timeout_s):
        request = await connection.receive()
    if isinstance(request, Refused):
        raise ConnectionLost(f"it refused us: {request.message}")
    if not isinstance(request, Request):
        raise ConnectionLost("the stream's request did not arrive")
    widen_send_queue(connection.stream.transport_stream.socket)
    async with PeerStream(peer, connection, chunk_bytes=config.stream_chunk_bytes) as stream:
        refusal: PeerRefusal | None = None
        try:
            await services.stream(peer, request.service, request.body, stream, request.index)
        except PeerRefusal as error:
            refusal = error
        await finish_stream(stream, refusal, linger_s=config.stream_linger_s)
