"""Defines `PeerChannel`, the node-to-node transport for RPCs, message queues and byte streams over mutual TLS."""

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import structlog
import trio

from hivemind.peer.client import Dialler, Resolver, call_at_address
from hivemind.peer.config import PeerConfig
from hivemind.peer.connection import ConnectionLost
from hivemind.peer.current_identity import CurrentTlsIdentity
from hivemind.peer.dead_peers import DeadPeerDetector
from hivemind.peer.handler_registry import (
    CallHandler,
    ClaimCheck,
    HandlerRegistry,
    LinkReceiver,
    StreamHandler,
    unknown_service,
)
from hivemind.peer.identity import Identity
from hivemind.peer.inbound_handlers import InboundLinks
from hivemind.peer.messages import Claim, Request, copy_via_msgpack
from hivemind.peer.metrics import Counters, PeerMetrics
from hivemind.peer.outgoing_links import OutgoingLinks
from hivemind.peer.removal_notices import RemovalRejectionTracker
from hivemind.peer.resumable_calls import ResumableCalls
from hivemind.peer.rpc_client import OutgoingCall, RpcConnectionPool
from hivemind.peer.server import PeerServer
from hivemind.peer.stream import PeerStream, finish_stream, memory_duplex_pair
from runtime.network.send_queue import widen_send_queue
from runtime.peers.errors import PeerRefusal, PeerTimeout, PeerUnreachable

log = structlog.get_logger()

JoinHandler = Callable[[str, Any], Awaitable[Any]]

_CLOSE_TIMEOUT_S = 2.0


class PeerChannel:
    """The transport between this node and its peers: calls (RPCs), links (one-way message queues) and streams.

    Register services first, and then call `run`. A registered service cannot be replaced. `resolve` returns a node's
    current address, or None while it is unknown. `claim` identifies this run of the daemon, so that peers can tell it
    from a clone of its node.
    """

    def __init__(
        self,
        identity: Identity,
        *,
        bind: tuple[str, int],
        resolve: Resolver,
        rng: random.Random,
        config: PeerConfig | None = None,
        claim: Claim | None = None,
    ) -> None:
        self._config = config or PeerConfig()
        self._config.validate()
        self._bind = bind
        self._trust = CurrentTlsIdentity(identity)
        self._counters = Counters()
        self._services = HandlerRegistry()
        self._dialler = Dialler(self._trust, resolve, self._config, self._counters, claim)
        self._links = OutgoingLinks(self._dialler, self._services, self._config, self._counters, rng)
        self._incoming = InboundLinks(self._services, self._config)
        self._lost = DeadPeerDetector()
        self._dial_limits: dict[str, trio.CapacityLimiter] = {}
        self._open_streams = 0
        self._calls: RpcConnectionPool | None = None
        self._resumable: ResumableCalls | None = None
        self._nursery: trio.Nursery | None = None
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        self._address: tuple[str, int] | None = None

    @property
    def node_id(self) -> str:
        return self._trust.us.node_id

    @property
    def removal_notices(self) -> RemovalRejectionTracker:
        """Tracks whether the members reject this node's handshakes because it was removed."""
        return self._dialler.removal_notices

    @property
    def address(self) -> tuple[str, int]:
        """The address on which the channel listens. Raises RuntimeError before `run` has started."""
        if self._address is None:
            raise RuntimeError("the peer channel does not run yet")
        return self._address

    def serve(self, service: str, handler: CallHandler) -> None:
        """Register `handler(peer_node_id, body)` for calls to the service. It may raise `PeerRefusal`."""
        self._services.add_call_handler(service, handler)

    def serve_stream(self, service: str, handler: StreamHandler) -> None:
        """Register `handler(peer_node_id, request, stream)` for streams to the service.

        This side stops sending when the handler returns. A handler notices that the peer has disconnected only in
        `send` and `receive`, so one that can be idle for long should keep a `receive` pending.
        """
        self._services.add_stream_handler(service, handler)

    def register_join_handler(self, handler: JoinHandler) -> None:
        """Register `handler(address, request)` for join requests, which come from nodes without a certificate.

        The request is `{"node_id", "secret", "csr_pem", "body"}`. The handler must check each field.
        """
        self._services.join = handler

    def register_secret_proof_handler(self, handler: JoinHandler) -> None:
        """Register the handler that proves knowledge of the shared secret to nodes without a certificate.

        See the `shared_secret_auth` module.
        """
        self._services.vouch = handler

    def register_contact_listener(self, handler: Callable[[str], None]) -> None:
        """Call `handler` with the id of each node that connects to this one, or to which a link comes up.

        The handler must not raise.
        """
        self._services.contact = handler

    def register_removed_node_check(self, why_removed: Callable[[str], str | None]) -> None:
        """Reject all calls and new connections from removed nodes. Raft closes their links once they no longer vote.

        `why_removed` returns the rejection message for a node id, or None for a member.
        """
        self._services.why_removed = why_removed

    def register_duplicate_node_check(self, check: ClaimCheck, found: Callable[[str, str], None]) -> None:
        """Register the check that rejects cloned nodes during the handshake.

        `check(node_id, claim, ip_address)` is awaited for each daemon's hello, and any rejection that it returns is
        sent. `found(node_id, message)` is called when a daemon acknowledges that it was rejected as a duplicate.
        """
        self._services.check_claim, self._services.duplicate_found = check, found

    async def wait_rejected_as_duplicate(self) -> str:
        """Wait until a peer rejects this daemon as a duplicate, and return the peer's message."""
        await self._dialler.duplicated.wait()
        return self._dialler.duplicate_fact

    def set_caller_index_barrier(self, wait_for_index: Callable[[int], Awaitable[None]]) -> None:
        """Make handlers wait until this node has caught up with the caller's Raft log.

        `wait_for_index` is awaited before the handler of each call or stream that carries the caller's log index.
        """
        self._services.wait_for_index = wait_for_index

    def listen(self, receiver: LinkReceiver) -> None:
        """Deliver the events and messages of all links to `receiver`. Call this before `run`."""
        self._services.receiver = receiver

    def connect(self, node_id: str) -> None:
        """Open a link to the node, and reconnect it whenever it is lost."""
        if node_id == self.node_id:
            raise ValueError("a node keeps no link to itself")
        self._links.connect(node_id)

    def disconnect(self, node_id: str) -> None:
        """Close the link to the node."""
        self._links.disconnect(node_id)

    def send(self, node_id: str, body: Any) -> bool:
        """Queue a message on the link without blocking. Return False if the link is down or its queue is full."""
        return self._links.send(node_id, body)

    def list_incoming_links(self) -> set[str]:
        """Return the nodes that have an open link to this node."""
        return self._incoming.list_peers()

    def close_incoming_link(self, node_id: str) -> None:
        """Close the node's link to this node."""
        self._incoming.close(node_id)

    def is_removed(self, node_id: str) -> bool:
        """Return whether the check from `register_removed_node_check` rejects the node."""
        return self._services.why_removed(node_id) is not None

    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float, index: int = 0) -> Any:
        """Call a service on another node or on this one, and return its response.

        A remote node first waits until it has applied the log up to `index`. Calls with an `index`, which include all
        calls made through `Nodes`, are resumed after a connection reset. Other calls, such as forwarded writes and
        probes, are frequent and are retried by their callers.

        Raises:
            PeerUnreachable: the connection failed or was lost. If `ambiguous`, the call may have been handled.
            PeerTimeout: there was no response within `timeout_s`.
            PeerRefusal: the handler rejected the call.
            FrameTooLarge: the body exceeds the frame limit.
        """
        self._counters.calls += 1
        call = OutgoingCall(service, body, index)
        with trio.move_on_after(timeout_s):
            if node_id == self.node_id:
                call.sent = True
                return copy_via_msgpack(await self._services.call(node_id, service, copy_via_msgpack(body)))
            if index and self._resumable is not None:
                return await self._resumable.call(node_id, call)
            return await self._require_call_pool(node_id).call(node_id, call)
        raise PeerTimeout(node_id, service, timeout_s, ambiguous=call.sent)

    async def call_at_address(self, address: tuple[str, int], node_id: str, service: str, *, timeout_s: float) -> Any:
        """Call a service at an explicit address, over a dedicated connection.

        The call has no request body, and does not identify this run of the daemon.
        """
        return await call_at_address(self._trust, node_id, address, service, None, timeout_s=timeout_s)

    @asynccontextmanager
    async def open_stream(
        self, node_id: str, service: str, request: Any, *, index: int = 0
    ) -> AsyncIterator[PeerStream]:
        """Open a stream to a service on another node or on this one. The stream is closed at the end of the block.

        Raises:
            PeerUnreachable: no connection.
            PeerRefusal: the node does not have the service.
        """
        if node_id == self.node_id:
            async with self._open_local_stream(service, request) as stream:
                yield stream
            return
        self._require_call_pool(node_id)
        limit = self._dial_limits.setdefault(node_id, trio.CapacityLimiter(self._config.max_dials_per_peer))
        async with limit:
            connection = await self._dialler.dial(node_id, "stream", service)
        widen_send_queue(connection.stream.transport_stream.socket)
        self._open_streams += 1
        try:
            async with PeerStream(node_id, connection, chunk_bytes=self._config.stream_chunk_bytes) as stream:
                try:
                    await connection.send(Request(0, service, request, index))
                except ConnectionLost as error:
                    raise PeerUnreachable(node_id, str(error)) from error
                with self._lost.monitor_stream(connection.stream.transport_stream):
                    yield stream
        finally:
            self._open_streams -= 1

    def use(self, identity: Identity) -> None:
        """Switch to a renewed identity for new connections. Open connections are not affected."""
        self._trust.use(identity)
        log.info("identity_changed", not_after=identity.certificate.not_valid_after_utc.isoformat())

    def metrics(self) -> PeerMetrics:
        """Return a snapshot of the channel's metrics."""
        self._counters.open_outbound = (
            self._open_streams + self._links.open_count + (self._calls.open_count if self._calls else 0)
        )
        return self._counters.snapshot()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Listen and serve until cancelled or closed.

        Calls `task_status.started` once it is listening. Raises OSError if the address cannot be bound.
        """
        host, port = self._bind
        # With "::" trio listens only on IPv6. Without a host it listens on all addresses of both families.
        listeners = await trio.open_tcp_listeners(port, host=None if host == "::" else host)
        self._address = (host, int(listeners[0].socket.getsockname()[1]))
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    self._nursery = nursery
                    self._calls = RpcConnectionPool(self._dialler, self._config, nursery)
                    self._resumable = resumable = ResumableCalls(self._calls, self._services, self._config, nursery)
                    server = PeerServer(
                        self._trust,
                        self._services,
                        resumable,
                        self._config,
                        self._counters,
                        self._incoming,
                        self._links.on_peer_seen,
                        self._lost,
                    )
                    self._links.start(nursery)
                    nursery.start_soon(self._lost.run)
                    for listener in listeners:
                        nursery.start_soon(server.serve, listener)
                    task_status.started()
        finally:
            self._calls = self._resumable = self._nursery = None
            self._links.stop_starting_links()
            self._ended.set()

    async def aclose(self) -> None:
        """Close all connections. Takes at most 2 s."""
        self._scope.cancel()
        if self._address is not None:
            with trio.move_on_after(_CLOSE_TIMEOUT_S):
                await self._ended.wait()

    def _require_call_pool(self, node_id: str) -> RpcConnectionPool:
        if self._calls is None:
            raise PeerUnreachable(node_id, "the peer channel does not run")
        return self._calls

    @asynccontextmanager
    async def _open_local_stream(self, service: str, request: Any) -> AsyncIterator[PeerStream]:
        if not self._services.has_stream_handler(service):
            raise unknown_service(service)
        nursery = self._nursery
        if nursery is None:
            raise PeerUnreachable(self.node_id, "the peer channel does not run")
        ours, theirs = memory_duplex_pair()
        chunk_bytes = self._config.stream_chunk_bytes
        served = PeerStream(self.node_id, theirs, chunk_bytes=chunk_bytes)
        nursery.start_soon(self._serve_local_stream, service, copy_via_msgpack(request), served)
        async with PeerStream(self.node_id, ours, chunk_bytes=chunk_bytes) as stream:
            yield stream

    async def _serve_local_stream(self, service: str, request: Any, stream: PeerStream) -> None:
        async with stream:
            refusal: PeerRefusal | None = None
            try:
                await self._services.stream(self.node_id, service, request, stream)
            except PeerRefusal as error:
                refusal = error
            await finish_stream(stream, refusal, linger_s=self._config.stream_linger_s)
