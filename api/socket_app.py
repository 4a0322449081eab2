"""The Quart application that serves the API's WebSockets.

It is imported lazily, and no module that the daemon imports at startup depends on Quart.
"""

import traceback
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from quart import Response, g, websocket
from quart.routing import QuartRule
from quart_trio import QuartTrio

from api.dispatch.dispatcher import Caller, Dispatcher
from api.dispatch.websocket_routes import SocketRoute, serve_socket
from api.http.connection import App, HttpConnection
from api.http.errors import to_api_error
from api.http.hypercorn_fixes.websocket_messages import Websocket, WebsocketConnection
from api.http.match_only_rule import MatchOnlyRule
from api.http.proxies import find_client_address
from api.http.responses import JSON, encode_error

Admit = Callable[[Mapping[str, Any], Caller, str | None, str | None], None]
"""A check that receives a WebSocket's ASGI scope, caller, and Origin and Host headers. Raises ApiError to reject it."""


class _SocketRule(MatchOnlyRule, QuartRule):
    """The URL rule of a WebSocket."""


class SocketApp(QuartTrio):
    """Serves the WebSocket `routes`. HTTP requests, which only Quart's test client sends here, go to `http`."""

    asgi_websocket_class = WebsocketConnection
    websocket_class = Websocket
    url_rule_class = _SocketRule  # type: ignore[assignment]

    def __init__(self, http: App, dispatcher: Dispatcher, routes: Iterable[SocketRoute], admit: Admit) -> None:
        super().__init__(__name__, static_folder=None)
        self.asgi_http_class = lambda _, scope: HttpConnection(http, scope)  # type: ignore[assignment, return-value]
        self._dispatcher = dispatcher
        self._admit = admit
        # A path with a double slash gets 404 instead of a redirect.
        self.url_map.merge_slashes = False
        for route in routes:
            self.add_websocket(route.url_rule, route.name, self._make_websocket_handler(route))
        self.before_websocket(self._admit_websocket)
        # Quart's annotation does not allow a None response, but it passes one for accepted WebSockets.
        self.after_websocket(self._add_handshake_headers)  # type: ignore[type-var]
        self.register_error_handler(Exception, self._handle_websocket_error)

    async def handle_websocket(self, websocket: Websocket) -> Any:  # type: ignore[override]
        try:
            return await super().handle_websocket(websocket)
        except BaseExceptionGroup as group:
            # quart-trio 0.13 keeps the group in variables of frames that its traceback refers to. This reference cycle
            # would keep everything that the WebSocket used alive until the next full garbage collection.
            traceback.clear_frames(group.__traceback__)
            raise

    def _make_websocket_handler(self, route: SocketRoute) -> Callable[..., Awaitable[None]]:
        async def run(**path: str) -> None:
            socket = websocket._get_current_object()
            await serve_socket(self._dispatcher, route, socket, g.caller, path)

        return run

    async def _admit_websocket(self) -> None:
        trusted = self._dispatcher.services.deps.settings.trusted_proxies
        g.caller = Caller(find_client_address(websocket.scope, trusted))
        self._admit(websocket.scope, g.caller, websocket.headers.get("Origin"), websocket.headers.get("Host"))

    async def _add_handshake_headers(self, response: Response | None) -> Response | None:
        if response is not None:
            response.headers.update(self._dispatcher.make_common_reply_headers(g.get("caller")))
        return response

    async def _handle_websocket_error(self, error: Exception) -> Response:
        api_error = to_api_error(error)
        body = encode_error(api_error)
        return Response(body, status=api_error.status, content_type=JSON, headers=api_error.headers)
