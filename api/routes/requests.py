"""The WebSocket endpoint that carries many REST requests over a single connection."""

from collections.abc import Sequence
from functools import partial

from api.dispatch.dispatcher import Dispatcher
from api.dispatch.request_socket import RequestSocketSession
from api.dispatch.websocket_routes import TOKEN, SocketCall, SocketRoute
from consensus.authorization.access import Access


async def _serve_requests(others: Sequence[SocketRoute], call: SocketCall) -> None:
    """Send many REST requests over one connection, as JSON messages with `id`, `method`, `path` and `body`."""
    token = call.query.text(TOKEN.name)
    authorization = call.headers.get("authorization", "") if token is None else f"Bearer {token}"
    await call.socket.accept()
    conversation = RequestSocketSession(
        call.socket,
        Dispatcher(call.services),
        others,
        scope=call.socket.scope,
        authorization=authorization,
        address=call.address,
    )
    await conversation.run()


def make_socket_route(others: Sequence[SocketRoute]) -> SocketRoute:
    """Return the route of the REST-over-WebSocket endpoint.

    `others` are the API's other WebSocket routes. The endpoint's greeting message tells the client which of these
    routes it may open.
    """
    return SocketRoute(path="/requests", access=Access.SELF, permission="", handler=partial(_serve_requests, others))
