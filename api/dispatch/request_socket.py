"""Multiplexes API requests over one WebSocket. The dashboard uses this for all reads and writes.

A browser opens only a few connections to a server, and rate limits count its requests. On this WebSocket, up to
`MAX_REQUESTS` requests run at a time, and reads do not count against any rate limit. Each request goes through the same
pipeline as a normal HTTP request.

The client sends ``{"id": 1, "method": "GET", "path": "/apps?limit=10"}``, with `body` for writes and `headers` by
lowercase name. To cancel a request, it sends ``{"id": 1, "cancel": true}``, which always gets a response with status 0.

The node responds with ``{"id": 1, "status": 200, "tag": …, "index": …, "body": …}``, where `body` is the JSON response,
`tag` is its ETag and `index` is the value of `X-Hivemind-Index`. A streamed response arrives as ``{"id": 1, "piece":
"text"}`` messages, and ends with ``{"id": 1, "status": 200}``.

The node's first message is a `DashboardSessionInfo`, which it sends again whenever its contents change.
"""

import codecs
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import unquote, urlsplit

import msgspec
import trio
from msgspec import Struct, field

from api.auth.identity import Identity
from api.dispatch.dispatcher import INDEX, Caller, Dispatcher
from api.dispatch.websocket_routes import SocketRoute
from api.events.websocket import GOING_AWAY, UNAUTHENTICATED, CloseReason, Socket
from api.http.cors import list_node_origins
from api.http.errors import ApiError, InvalidRequest, NotFound, RateLimited, to_api_error
from api.http.leader_contact import compute_leader_check_delay_s, is_cut_off_from_leader
from api.http.request import Request
from api.http.responses import JSON, Reply, encode, make_error_reply

MAX_REQUESTS = 100
_UNREADABLE = 1003
_FORWARDED_HEADERS = ("if-none-match", "if-match", "idempotency-key", "accept")


class DashboardSessionInfo(Struct, frozen=True, kw_only=True):
    """The information about the user and the cluster that the node pushes to the dashboard.

    Attributes:
        operations: the API operations that the user may perform, such as ``GET /apps``, each with the permitted
            namespaces, or null for all.
        servers: the URLs of all nodes.
        must_enrol: whether the user must set up two-factor authentication before doing anything else.
        stale: whether the node has lost its leader, so that the page should switch to another node.
    """

    user_id: str
    username: str
    role: str
    operations: Mapping[str, Sequence[str] | None]
    node: str
    version: str
    servers: Sequence[str]
    must_enrol: bool
    stale: bool


class _ClientMessage(Struct, frozen=True):
    id: int
    method: str = "GET"
    path: str = ""
    body: Any = None
    headers: dict[str, str] = field(default_factory=dict)
    cancel: bool = False


_messages = msgspec.json.Decoder(_ClientMessage)


class RequestSocketSession:
    """Serves the requests on one client's WebSocket. The server cancels `run` when the client disconnects."""

    def __init__(
        self,
        socket: Socket,
        dispatcher: Dispatcher,
        sockets: Sequence[SocketRoute],
        *,
        scope: Mapping[str, Any],
        authorization: str,
        address: str,
    ) -> None:
        """Set up the session for an authorised WebSocket.

        Args:
            sockets: the WebSocket routes, which the greeting lists in addition to the HTTP routes.
            scope: the ASGI scope of the WebSocket.
            authorization: the credentials for all requests, in the format of the Authorization header.
        """
        self._socket = socket
        self._dispatcher = dispatcher
        self._services = dispatcher.services
        self._sockets = sockets
        self._scope = scope
        self._authorization = authorization
        self._address = address
        self._running: dict[int, trio.CancelScope] = {}
        self._sending = trio.Lock()
        self._greeted: bytes = b""

    async def run(self) -> None:
        reason = GOING_AWAY
        async with trio.open_nursery() as nursery:

            async def end(why: CloseReason) -> None:
                nonlocal reason
                reason = why
                nursery.cancel_scope.cancel()

            async def watch() -> None:
                await end(await self._push_session_info_on_change())

            nursery.start_soon(watch)
            try:
                while True:
                    self._handle_message(await self._socket.receive(), nursery)
            except (msgspec.MsgspecError, InvalidRequest) as error:
                await end(CloseReason(_UNREADABLE, str(error)[:100]))
        await self._socket.close(reason.code, reason.reason)

    async def _push_session_info_on_change(self) -> CloseReason:
        """Send the greeting whenever it changes, until the credentials become invalid or the server shuts down."""
        while True:
            try:
                identity = await self._services.authenticator.identify(self._authorization, self._address)
                greeting = encode(self._make_session_info(identity))
            except ApiError:
                return UNAUTHENTICATED
            if greeting != self._greeted:
                self._greeted = greeting
                await self._send(b'{"greeting":' + greeting + b"}")
            closing, deps = self._services.closing, self._services.deps
            with closing.wait_scope(min(deps.settings.heartbeat_s, compute_leader_check_delay_s(deps.cluster))):
                await trio.sleep_forever()
            if closing.closed:
                return GOING_AWAY

    def _make_session_info(self, identity: Identity) -> DashboardSessionInfo:
        deps = self._services.deps
        needs = {route.name: route.required_permission for route in self._services.table.routes}
        needs |= {route.name: route.required_permission for route in self._sockets}
        reaches = {name: identity.get_allowed_namespaces(need) for name, need in needs.items()}
        return DashboardSessionInfo(
            user_id=identity.user_id,
            username=identity.username,
            role=identity.role,
            operations={
                name: None if reach.namespaces is None else sorted(reach.namespaces)
                for name, reach in reaches.items()
                if not reach.nowhere
            },
            node=deps.cluster.node_id,
            version=deps.settings.version,
            servers=sorted(list_node_origins(deps.replica.state, self._scope)),
            must_enrol=identity.must_enrol,
            stale=is_cut_off_from_leader(deps.cluster),
        )

    def _handle_message(self, data: str | bytes, nursery: trio.Nursery) -> None:
        message = _messages.decode(data)
        if message.cancel:
            if message.id in self._running:
                self._running[message.id].cancel()
            else:
                nursery.start_soon(self._send, encode({"id": message.id, "status": 0}))
            return
        if message.id in self._running:
            raise InvalidRequest(f"request {message.id} is still running")
        self._running[message.id] = trio.CancelScope()
        nursery.start_soon(self._respond, message)

    async def _respond(self, message: _ClientMessage) -> None:
        with self._running[message.id] as scope:
            try:
                if len(self._running) > MAX_REQUESTS:
                    raise RateLimited(1)
                await self._send_reply(message.id, await self._dispatch(message))
            except (Exception, BaseExceptionGroup) as error:
                await self._send_reply(message.id, make_error_reply(to_api_error(error)))
        del self._running[message.id]
        if scope.cancelled_caught:
            await self._send(encode({"id": message.id, "status": 0}))

    async def _dispatch(self, message: _ClientMessage) -> Reply:
        """Run one request, and return its reply. Raises ApiError."""
        parts = urlsplit(message.path)
        match = self._services.table.find(message.method, parts.path)
        if match is None:
            raise NotFound(f"there is no {message.method[:10]} {parts.path[:200]}; paths are relative to /api")
        route, variables = match
        if route.upload:
            raise InvalidRequest(f"{route.name} needs a connection of its own")
        caller = Caller(self._address)
        if not route.reads:
            self._dispatcher.charge_address_rate_limit(caller, "writes")
        request = self._make_http_request(message, parts.path, parts.query)
        path = {name: unquote(value) for name, value in variables.items()}
        return await self._dispatcher.dispatch(request, caller, route, path, free=route.reads)

    def _make_http_request(self, message: _ClientMessage, path: str, query: str) -> Request:
        body = b"" if message.body is None else encode(message.body)
        passed_on = {name: value for name, value in message.headers.items() if name in _FORWARDED_HEADERS}
        headers = {**passed_on, "authorization": self._authorization, "content-type": JSON}
        scope = {
            **self._scope,
            "type": "http",
            "method": message.method,
            "path": f"/api{unquote(path)}",
            "query_string": query.encode(),
            "headers": [(name.encode(), value.encode("latin1", "replace")) for name, value in headers.items()],
        }

        async def receive() -> Any:
            return {"type": "http.request", "body": body, "more_body": False}

        return Request(scope, receive)

    async def _send_reply(self, request_id: int, reply: Reply) -> None:
        if not isinstance(reply.body, bytes):
            decoder = codecs.getincrementaldecoder("utf-8")("replace")
            async with reply.body as pieces:
                async for piece in pieces:
                    await self._send(encode({"id": request_id, "piece": decoder.decode(piece)}))
            # A stream cut short by a shutdown stays pending, so that the page repeats it on another node.
            if not self._services.closing.closed:
                await self._send(encode({"id": request_id, "status": reply.status}))
            return
        head = {
            "id": request_id,
            "status": reply.status,
            "tag": reply.headers.get("ETag"),
            "index": int(reply.headers.get(INDEX, self._services.deps.replica.api_index)),
        }
        if not reply.body:
            body = b"null"
        elif reply.headers.get("Content-Type", "").startswith(JSON):
            body = reply.body
        else:
            body = encode(reply.body.decode(errors="replace"))
        await self._send(encode(head)[:-1] + b',"body":' + body + b"}")

    async def _send(self, data: bytes) -> None:
        async with self._sending:
            await self._socket.send(data.decode())
