"""The peer server: accepts connections from other nodes, with limits and deadlines for their handshakes.

A failing connection never stops the listener.
"""

from collections.abc import Callable

import structlog
import trio

from hivemind.peer.certificate_names import CertificateName
from hivemind.peer.config import PeerConfig
from hivemind.peer.connection import Connection, ConnectionLost
from hivemind.peer.connection_limits import ConnectionLimiter, LogRateLimiter
from hivemind.peer.current_identity import CurrentTlsIdentity
from hivemind.peer.dead_peers import DeadPeerDetector
from hivemind.peer.handler_registry import HandlerRegistry, run_handler_converting_errors
from hivemind.peer.hello_handshake import respond_to_hello
from hivemind.peer.inbound_handlers import InboundLinks, InboundRpcServer, serve_stream
from hivemind.peer.messages import (
    DUPLICATE,
    IDENTIFY_ONLY,
    REMOVED,
    Failure,
    Hello,
    Refused,
    Request,
    Response,
    Welcome,
)
from hivemind.peer.metrics import Counters
from hivemind.peer.resumable_calls import ResumableCalls
from hivemind.peer.tls_handshake import TlsFailed, TlsRefused, enable_tcp_keepalive, half_close_and_drain, handshake
from hivemind.peer.tls_stream import TlsStream
from runtime.peers.errors import CertificateInvalid, PeerRefusal
from runtime.supervision.problems import record_problem

log = structlog.get_logger()


class PeerServer:
    """Accepts and serves peer connections. Calls `peer_seen` with the id of each authenticated peer."""

    def __init__(
        self,
        trust: CurrentTlsIdentity,
        services: HandlerRegistry,
        resumable: ResumableCalls,
        config: PeerConfig,
        counters: Counters,
        links: InboundLinks,
        peer_seen: Callable[[str], None],
        lost: DeadPeerDetector,
    ) -> None:
        self._trust = trust
        self._services = services
        self._resumable = resumable
        self._config = config
        self._counters = counters
        self._peer_seen = peer_seen
        self._lost = lost
        self._admission = ConnectionLimiter(config)
        self._log_budget = LogRateLimiter()
        self._links = links

    async def serve(self, listener: trio.SocketListener) -> None:
        """Accept connections until cancelled. Back off and retry after errors such as too many open files."""
        async with listener, trio.open_nursery() as nursery:
            while True:
                try:
                    stream = await listener.accept()
                except OSError as error:
                    log.warning("peer_accept_failed", error=str(error))
                    record_problem("peer_accept_failed", str(error))
                    await trio.sleep(self._config.accept_backoff_s)
                else:
                    nursery.start_soon(self._handle_connection, stream)

    async def _handle_connection(self, stream: trio.SocketStream) -> None:
        self._counters.accepted += 1
        try:
            address = str(stream.socket.getpeername()[0])
            enable_tcp_keepalive(stream)
        except OSError:
            # The client has already disconnected.
            await trio.aclose_forcefully(stream)
            return
        problem = self._admission.admit_connection(address)
        if problem is not None:
            self._record_rejection(address, problem)
            await trio.aclose_forcefully(stream)
            return
        client = _Client(address)
        self._counters.open_inbound += 1
        try:
            await self._handshake_and_serve(stream, client)
        except ConnectionLost as error:
            if client.node_id:
                log.info("peer_connection_lost", peer=client.node_id, address=address, reason=str(error))
            else:
                self._record_rejection(address, str(error))
        except Exception as error:
            # A bug in serving one connection must not end the listener and all the others.
            log.error("peer_connection_failed", address=address, peer=client.node_id, exc_info=error)
        finally:
            self._counters.open_inbound -= 1
            if not client.node_id:
                self._admission.end_handshake(address)
            await trio.aclose_forcefully(stream)

    async def _handshake_and_serve(self, socket_stream: trio.SocketStream, client: _Client) -> None:
        stream = TlsStream(socket_stream, self._trust.server_context, server_side=True)
        connection = Connection(stream, max_frame_bytes=self._config.max_stranger_frame_bytes, counters=self._counters)
        with trio.move_on_after(self._config.handshake_timeout_s) as scope:
            try:
                await handshake(stream)
            except (TlsRefused, TlsFailed) as error:
                self._counters.handshakes_failed += 1
                self._record_rejection(client.address, str(error))
                return
        if scope.cancelled_caught:
            self._counters.handshakes_failed += 1
            raise ConnectionLost("no TLS handshake in time")
        hello = None
        with trio.move_on_after(self._config.handshake_timeout_s) as scope:
            hello = await connection.receive()
        if scope.cancelled_caught:
            raise ConnectionLost("no hello in time")
        if not isinstance(hello, Hello):
            raise ConnectionLost("it sent no hello")
        await self._handle_hello(connection, hello, client)

    async def _handle_hello(self, connection: Connection, hello: Hello, client: _Client) -> None:
        answer = self._make_hello_response(connection, hello, client.address)
        check = self._services.check_claim
        if isinstance(answer, Welcome) and hello.kind != "join" and hello.claim is not None and check is not None:
            answer = await check(hello.node_id, hello.claim, client.address) or answer
        if isinstance(answer, Refused):
            self._record_rejection(client.address, answer.message, peer=hello.node_id)
            with trio.move_on_after(1):
                await connection.send(answer)
                # Without the confirmation, the hello may be from a daemon that has since been restarted.
                if answer.code == DUPLICATE and await connection.receive() == answer:
                    self._services.duplicate_found(hello.node_id, answer.message)
                await half_close_and_drain(connection.stream.transport_stream)
            return
        if hello.kind == "join":
            # A joining node stays unauthenticated, so it keeps a deadline, the small frame limit and the handshake
            # limits.
            with trio.move_on_after(self._config.join_timeout_s):
                await connection.send(answer)
                await self._serve_unauthenticated_call(connection, client.address)
            return
        client.node_id = hello.node_id
        self._admission.end_handshake(client.address)
        connection.set_max_frame_bytes(self._config.max_frame_bytes)
        await connection.send(answer)
        self._peer_seen(client.node_id)
        if hello.kind == "rpc":
            await InboundRpcServer(
                connection, hello.node_id, self._services, self._resumable, self._config, self._counters
            ).run()
        elif hello.kind == "stream":
            with (
                self._admission.count_open_stream(client.address),
                self._lost.monitor_stream(connection.stream.transport_stream),
            ):
                await serve_stream(connection, hello.node_id, self._services, self._config)
        elif self._services.receiver is not None:
            await self._links.run(connection, hello.node_id, self._services.receiver)

    def _make_hello_response(self, connection: Connection, hello: Hello, address: str) -> Welcome | Refused:
        certificate: CertificateName | None = None
        der = connection.peer_certificate_der()
        try:
            certificate = self._trust.check_peer_certificate(der) if der else None
        except CertificateInvalid as error:
            return Refused("untrusted", str(error))
        answer = respond_to_hello(hello, certificate, self._trust.us)
        if isinstance(answer, Refused):
            return answer
        reason = None if hello.kind == "join" else self._services.why_removed(hello.node_id)
        if reason is not None:
            return Refused(REMOVED, reason)
        if hello.kind == "stream" and not self._services.has_stream_handler(hello.service):
            return Refused("unknown_service", f"there is no stream service {hello.service}")
        if hello.kind == "stream" and not self._admission.accepts_stream(address):
            return Refused("too_many_streams", "it has too many streams from this address")
        if hello.kind == "link" and self._services.receiver is None:
            return Refused("not_listening", "it does not accept links yet")
        if hello.kind == "join":
            if self._services.join is None:
                return Refused("not_ready", "it does not accept join requests yet")
            return Welcome(answer.version, answer.node_id, answer.cluster_id, self._trust.identity.ca_pems)
        return answer

    async def _serve_unauthenticated_call(self, connection: Connection, address: str) -> None:
        message = await connection.receive()
        match message:
            case Request(call_id, service, body) if (
                handler := self._services.get_unauthenticated_handler(service)
            ) is not None:
                try:
                    reply: Response | Failure = Response(
                        call_id, await run_handler_converting_errors(handler, address, service, body)
                    )
                except PeerRefusal as refusal:
                    self._record_rejection(address, f"{service} rejected: {refusal.message}")
                    reply = Failure(call_id, refusal.code, refusal.message)
                connection.set_max_frame_bytes(self._config.max_frame_bytes)
                await connection.send(reply)
                await half_close_and_drain(connection.stream.transport_stream)
            case Refused(code, _) if code == IDENTIFY_ONLY:
                return
            case Refused(_, text):
                self._record_rejection(address, f"the joiner refused us: {text}")
            case _:
                raise ConnectionLost("no join request came")

    def _record_rejection(self, address: str, reason: str, *, peer: str = "") -> None:
        self._counters.refused += 1
        if self._log_budget.may_log_now(trio.current_time()):
            suppressed, self._log_budget.suppressed = self._log_budget.suppressed, 0
            log.warning("peer_refused", address=address, peer=peer, reason=reason, not_logged=suppressed)


class _Client:
    """The remote end of an accepted connection. `node_id` is empty until the handshake has completed."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.node_id = ""
