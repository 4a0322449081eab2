"""GraphQL queries and subscriptions over a WebSocket, with the protocol graphql-transport-ws.

https://github.com/enisdenjo/graphql-ws/blob/master/PROTOCOL.md
"""

from collections.abc import Callable
from typing import Any, cast

import msgspec
import trio
from graphql import ExecutionResult, FieldNode, GraphQLError
from graphql.execution.values import get_argument_values, get_variable_values
from msgspec import Struct

from api.auth.identity import Identity
from api.deps import Deps
from api.events.feed import GAP, EventFeed, EventFilter
from api.events.websocket import GOING_AWAY, NO_LEADER, TOO_SLOW, UNAUTHENTICATED, CloseReason, Socket
from api.graphql.execution import (
    PreparedRequest,
    Rejected,
    Request,
    execute,
    execute_subscription_for_event,
    parse_and_validate,
)
from api.graphql.schema import schema
from api.graphql.singletons import VIEW_EVENTS
from api.http.errors import ApiError
from api.http.leader_contact import compute_leader_check_delay_s, is_cut_off_from_leader
from api.http.responses import encode
from api.http.shutdown_signal import ShutdownSignal
from consensus.authorization.access import READ_LOGS
from consensus.store.state import State

PROTOCOL = "graphql-transport-ws"
INIT_TIMEOUT_S = 10.0
MAX_OPERATIONS = 100


class _Message(Struct, frozen=True, omit_defaults=True):
    type: str
    id: str = ""
    payload: Any = None


_decoder = msgspec.json.Decoder(_Message)


class _Closed(Exception):
    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.reason = CloseReason(code, reason)


class GraphQLSession:
    """One client's WebSocket session. The server cancels `run` when the client disconnects."""

    def __init__(
        self,
        socket: Socket,
        deps: Deps,
        identity: Identity,
        closing: ShutdownSignal,
        *,
        still_allowed: Callable[[], bool],
        read_state: Callable[[], State],
    ) -> None:
        self._socket = socket
        self._deps = deps
        self._identity = identity
        self._closing = closing
        self._still_allowed = still_allowed
        self._read_state = read_state
        self._running: dict[str, trio.CancelScope] = {}
        self._close_reason: CloseReason | None = None

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_heartbeats, nursery.cancel_scope)
            try:
                await self._handshake()
                while True:
                    await self._handle_message(await self._receive_message(), nursery)
            except _Closed as closed:
                self._request_close(closed.reason, nursery.cancel_scope)
        if self._close_reason is not None:
            await self._socket.close(self._close_reason.code, self._close_reason.reason)

    def _request_close(self, reason: CloseReason, scope: trio.CancelScope) -> None:
        self._close_reason = self._close_reason or reason
        scope.cancel()

    async def _send_heartbeats(self, scope: trio.CancelScope) -> None:
        while True:
            with self._closing.wait_scope(self._deps.settings.heartbeat_s):
                await trio.sleep_forever()
            if self._closing.closed:
                self._request_close(GOING_AWAY, scope)
            elif not self._still_allowed():
                self._request_close(UNAUTHENTICATED, scope)
            else:
                await self._send(_Message("ping"))

    async def _send(self, message: _Message) -> None:
        await self._socket.send(encode(message).decode())

    async def _receive_message(self) -> _Message:
        text = await self._socket.receive()
        try:
            return _decoder.decode(text)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise _Closed(4400, f"invalid message: {error}"[:100]) from None

    async def _handshake(self) -> None:
        with trio.move_on_after(INIT_TIMEOUT_S):
            message = await self._receive_message()
            if message.type != "connection_init":
                raise _Closed(4401, "Unauthorized")
            await self._send(_Message("connection_ack"))
            return
        raise _Closed(4408, "Connection initialisation timeout")

    async def _handle_message(self, message: _Message, nursery: trio.Nursery) -> None:
        match message.type:
            case "ping":
                await self._send(_Message("pong"))
            case "pong":
                return
            case "subscribe":
                await self._subscribe(message, nursery)
            case "complete":
                scope = self._running.pop(message.id, None)
                if scope is not None:
                    scope.cancel()
            case "connection_init":
                raise _Closed(4429, "Too many initialisation requests")
            case _:
                raise _Closed(4400, f"unknown message type {message.type[:20]!r}")

    async def _subscribe(self, message: _Message, nursery: trio.Nursery) -> None:
        if not message.id:
            raise _Closed(4400, "a subscription needs an id")
        if message.id in self._running:
            raise _Closed(4409, f"Subscriber for {message.id[:40]} already exists")
        if len(self._running) >= MAX_OPERATIONS:
            raise _Closed(4429, f"more than {MAX_OPERATIONS} operations at a time")
        try:
            request = msgspec.convert(message.payload, Request)
            prepared = parse_and_validate(request)
            feed = self._open_event_feed(prepared) if prepared.is_subscription else None
        except msgspec.ValidationError as error:
            raise _Closed(4400, str(error)[:100]) from None
        except Rejected as rejected:
            await self._send(_Message("error", message.id, [error.formatted for error in rejected.errors]))
            return
        scope = self._running[message.id] = trio.CancelScope()
        nursery.start_soon(self._run_operation, message.id, prepared, feed, scope, nursery.cancel_scope)

    def _open_event_feed(self, prepared: PreparedRequest) -> EventFeed:
        """Open the event feed for a subscription. Raises Rejected."""
        # A valid subscription has one root field.
        (node,) = prepared.operation.selection_set.selections
        definition = schema().subscription_type
        try:
            if definition is None:
                raise GraphQLError("there are no subscriptions")
            definitions = prepared.operation.variable_definitions or ()
            variables = get_variable_values(schema(), definitions, prepared.request.variables or {})
            if isinstance(variables, list):
                raise Rejected(variables)
            arguments = get_argument_values(definition.fields["events"], cast(FieldNode, node), variables)
            reach = self._identity.get_allowed_namespaces(VIEW_EVENTS)
            wanted = EventFilter.from_query_parameters(
                self._deps.replica.state,
                reach,
                arguments.get("types") or (),
                arguments.get("resources") or (),
                self._identity.get_allowed_namespaces(READ_LOGS),
            )
            return EventFeed(
                self._deps.replica, since=arguments.get("since"), wanted=wanted, still_allowed=self._still_allowed
            )
        except ApiError as error:
            raise Rejected([GraphQLError(error.message, extensions={"code": error.code})]) from None
        except GraphQLError as error:
            raise Rejected([error]) from None

    async def _run_operation(
        self,
        id: str,
        prepared: PreparedRequest,
        feed: EventFeed | None,
        scope: trio.CancelScope,
        whole: trio.CancelScope,
    ) -> None:
        with scope:
            if feed is None:
                await self._send_result(id, await execute(prepared, self._deps, self._identity, self._read_state()))
                await self._send(_Message("complete", id))
            else:
                await self._stream_events(id, prepared, feed, whole)
        if self._running.get(id) is scope:
            del self._running[id]

    async def _stream_events(
        self, id: str, prepared: PreparedRequest, feed: EventFeed, whole: trio.CancelScope
    ) -> None:
        while not is_cut_off_from_leader(self._deps.cluster):
            was_live = feed.live
            ready = feed.take_client_events()
            if was_live and ready and ready[0].type == GAP:
                self._request_close(TOO_SLOW, whole)
            for event in ready:
                await self._send_result(
                    id,
                    await execute_subscription_for_event(
                        prepared, self._deps, self._identity, self._read_state(), event
                    ),
                )
            if not ready:
                with trio.move_on_after(compute_leader_check_delay_s(self._deps.cluster)):
                    await feed.wait_for_new_events()
        self._request_close(NO_LEADER, whole)

    async def _send_result(self, id: str, result: ExecutionResult) -> None:
        await self._send(_Message("next", id, result.formatted))
