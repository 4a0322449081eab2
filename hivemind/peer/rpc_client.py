"""The client side of peer RPCs: one connection per peer multiplexes many calls, with responses in any order."""

from typing import Any

import trio

from hivemind.peer.client import Dialler
from hivemind.peer.config import PeerConfig
from hivemind.peer.connection import Connection, ConnectionLost
from hivemind.peer.messages import REJOIN_ADVICE, Cancel, Failure, Message, Ping, Pong, Refused, Request, Response
from hivemind.peer.outbox import Outbox
from runtime.peers.errors import ConnectionReset, PeerError, PeerRefusal, PeerUnreachable


class OutgoingCall:
    """One RPC to a peer. `settled` is set once it has a result or an error."""

    def __init__(self, service: str, request: Any, index: int = 0, *, token: bytes = b"") -> None:
        self.token = token
        self.index = index
        self.service = service
        self.request = request
        self.sent = False
        """Whether the request may have reached the peer."""
        self.settled = trio.Event()
        self.body: Any = None
        self.error: PeerError | None = None


class CallConnection:
    """A connection to one peer that carries RPCs until it is idle or lost. It is not reused after that."""

    def __init__(self, node_id: str, dialler: Dialler, config: PeerConfig) -> None:
        self.node_id = node_id
        self.opened = trio.Event()
        """Set once calls can be sent, or once the connection has failed: see `failure`."""
        self.failure: PeerError | None = None
        self._dialler = dialler
        self._config = config
        self._connection: Connection | None = None
        self._outbox = Outbox(
            max_frames=2 * config.max_calls_per_peer,
            max_bytes=config.rpc_queue_bytes,
            batch_bytes=config.batch_bytes,
        )
        self._pending: dict[int, OutgoingCall] = {}
        self._last_id = 0
        self._users = 0
        self._awaits_peer = False
        """Whether the peer has sent nothing since the last message that needs a response."""
        self._activity_s = 0.0
        self._rest: trio.CancelScope | None = None
        """The cancel scope of the reader's wait while the connection is idle."""
        self._called = trio.Event()

    @property
    def _has_outstanding_calls(self) -> bool:
        """Whether a call or a response is outstanding, so that the peer's liveness must be monitored.

        An unused connection wakes no tasks, which matters because a leader has a connection to every node.
        """
        return self._users > 0 or self._awaits_peer

    async def call(self, call: OutgoingCall) -> Any:
        """Send a request and wait for its response. Cancellation also cancels the peer's handler.

        Raises:
            PeerUnreachable, PeerRefusal, FrameTooLarge
        """
        self._users += 1
        self._called.set()
        if self._rest is not None:
            self._rest.cancel()
        try:
            await self.opened.wait()
            if self.failure is not None or self._connection is None:
                raise self._copy_connection_error(ambiguous=False)
            return await self._call(self._connection, call)
        finally:
            self._users -= 1
            self._activity_s = trio.current_time()

    async def _call(self, connection: Connection, call: OutgoingCall) -> Any:
        self._last_id += 1
        call_id = self._last_id
        frame = connection.encode(Request(call_id, call.service, call.request, call.index, call.token))
        self._pending[call_id] = call
        try:
            await self._outbox.put(frame)
            call.sent = self._awaits_peer = True
            await call.settled.wait()
        except trio.Cancelled:
            if call.sent:
                self._outbox.try_put(connection.encode(Cancel(call_id)))
            raise
        finally:
            self._pending.pop(call_id, None)
        if call.error is not None:
            try:
                raise call.error
            finally:
                # Its traceback refers to the call. The cycle would keep the variables of all callers in memory.
                call.error = None
        return call.body

    async def run(self) -> None:
        """Connect, and carry calls until the connection ends. Network errors are stored in `failure`, not raised."""
        failure: PeerError | None = None
        try:
            self._connection = await self._dialler.dial(self.node_id, "rpc")
        except PeerError as error:
            failure = error.with_traceback(None)
        except trio.Cancelled:
            failure = PeerUnreachable(self.node_id, "the peer channel is closed")
            raise
        else:
            try:
                await self._exchange_messages(self._connection)
            except trio.Cancelled:
                failure = PeerUnreachable(self.node_id, "the peer channel is closed", ambiguous=True)
                raise
            finally:
                await self._connection.aclose()
        finally:
            self._fail_pending_calls(
                failure or PeerUnreachable(self.node_id, "the connection was lost", ambiguous=True)
            )

    async def _exchange_messages(self, connection: Connection) -> None:
        """Carry calls until the connection ends.

        `failure` is then set before any checkpoint, so that no new call can use the closed connection.
        """
        self._activity_s = trio.current_time()
        self.opened.set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_queued_frames, connection, nursery.cancel_scope)
            nursery.start_soon(self._ping_while_awaiting_response, connection)
            try:
                self.failure = PeerUnreachable(self.node_id, await self._read_responses(connection), ambiguous=True)
            except ConnectionLost as error:
                self.failure = ConnectionReset(self.node_id, str(error), ambiguous=True)
            nursery.cancel_scope.cancel()

    async def _read_responses(self, connection: Connection) -> str:
        """Handle responses until this side closes the connection, and return the reason. Raises `ConnectionLost`."""
        silent_since_s = trio.current_time()
        while True:
            messages: list[Message] | None = None
            if self._has_outstanding_calls:
                scope, self._rest = trio.move_on_after(self._config.ping_interval_s), None
            else:
                scope = self._rest = trio.move_on_at(self._activity_s + self._config.rpc_idle_s)
            with scope:
                messages = await connection.receive_batch()
            now_s = trio.current_time()
            if not scope.cancelled_caught:
                silent_since_s = now_s
                self._awaits_peer = False
                problem = self._handle_messages(messages)
                if problem:
                    return problem
            elif scope is self._rest or not self._has_outstanding_calls:
                silent_since_s = now_s
                if not self._has_outstanding_calls and now_s >= self._activity_s + self._config.rpc_idle_s:
                    return "idle"
            elif now_s - silent_since_s >= self._config.rpc_silence_s:
                return f"it has been silent for {self._config.rpc_silence_s:g} s"

    def _handle_messages(self, messages: list[Message] | None) -> str:
        """Handle received messages. Return the reason to close the connection, or "" to keep it open."""
        if messages is None:
            raise ConnectionLost("it closed the connection")
        for message in messages:
            match message:
                case Response(call_id, body):
                    self._complete_call(call_id, body, None)
                case Failure(call_id, code, text):
                    self._complete_call(call_id, None, PeerRefusal(code, text.removesuffix(REJOIN_ADVICE)))
                case Pong():
                    pass
                case Refused(_, text):
                    return f"it ended the connection: {text}"
                case other:
                    return f"it sent {type(other).__name__} on a connection for calls"
        return ""

    async def _write_queued_frames(self, connection: Connection, scope: trio.CancelScope) -> None:
        try:
            while True:
                await connection.send_bytes(await self._outbox.take_batch())
        except ConnectionLost:
            # Let the reader first handle what had already arrived. It then gets the same error, and ends both tasks.
            await trio.sleep(self._config.ping_interval_s)
            scope.cancel()

    async def _ping_while_awaiting_response(self, connection: Connection) -> None:
        """Ping the peer while a response is outstanding, even if the call was abandoned.

        Otherwise the next call would be the first to notice that the connection is dead.
        """
        while True:
            if not self._has_outstanding_calls:
                self._called = trio.Event()
                await self._called.wait()
            await trio.sleep(self._config.ping_interval_s)
            if (self._pending or self._awaits_peer) and not len(self._outbox):
                self._awaits_peer |= self._outbox.try_put(connection.encode(Ping()))

    def _complete_call(self, call_id: int, body: Any, error: PeerError | None) -> None:
        pending = self._pending.pop(call_id, None)
        if pending is not None:
            pending.body = body
            pending.error = error
            pending.settled.set()

    def _fail_pending_calls(self, failure: PeerError) -> None:
        self.failure = self.failure or failure
        self.opened.set()
        for pending in self._pending.values():
            pending.error = self._copy_connection_error(ambiguous=pending.sent)
            pending.settled.set()
        self._pending.clear()
        self._outbox.close()

    def _copy_connection_error(self, *, ambiguous: bool) -> PeerError:
        """Return a fresh copy of the connection's error.

        A shared exception would accumulate all callers' tracebacks.
        """
        failure = self.failure
        if isinstance(failure, PeerUnreachable):
            return type(failure)(failure.node_id, failure.reason, ambiguous=ambiguous)
        if isinstance(failure, PeerRefusal):
            return PeerRefusal(failure.code, failure.message)
        return PeerUnreachable(self.node_id, "the connection was lost", ambiguous=ambiguous)


class RpcConnectionPool:
    """Keeps at most one RPC connection per peer. A lost or idle connection is replaced by the next call."""

    def __init__(self, dialler: Dialler, config: PeerConfig, nursery: trio.Nursery) -> None:
        self._dialler = dialler
        self._config = config
        self._nursery = nursery
        self._connections: dict[str, CallConnection] = {}
        self._slots: dict[str, trio.Semaphore] = {}

    @property
    def open_count(self) -> int:
        return len(self._connections)

    async def call(self, node_id: str, call: OutgoingCall) -> Any:
        """Make an RPC to a peer over its pooled connection, and return the response.

        Waits while `max_calls_per_peer` calls are in flight to that peer.
        """
        slots = self._slots.get(node_id)
        if slots is None:
            slots = self._slots[node_id] = trio.Semaphore(self._config.max_calls_per_peer)
        async with slots:
            return await self._connection(node_id).call(call)

    def _connection(self, node_id: str) -> CallConnection:
        connection = self._connections.get(node_id)
        if connection is None or connection.failure is not None:
            connection = CallConnection(node_id, self._dialler, self._config)
            self._connections[node_id] = connection
            self._nursery.start_soon(self._run_and_discard_connection, connection)
        return connection

    async def _run_and_discard_connection(self, connection: CallConnection) -> None:
        try:
            await connection.run()
        finally:
            if self._connections.get(connection.node_id) is connection:
                del self._connections[connection.node_id]
