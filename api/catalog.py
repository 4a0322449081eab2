"""Collects all HTTP routes and WebSocket routes of the API."""

from functools import cache

from api.dispatch.call import Call
from api.dispatch.websocket_routes import SocketRoute
from api.graphql import routes as graphql
from api.resources.route import Route, RouteTable
from api.routes import batch, docs, exec, requests, stream
from api.routes.resource_types import MODULES


@cache
def get_route_table() -> RouteTable[Call]:
    """Return the table of all HTTP routes. Raises RouteTableError if a route does not declare its access."""
    nouns = (route for module in MODULES for route in module.ROUTES)
    return RouteTable(
        (*nouns, *batch.ROUTES, *docs.make_routes(list_websocket_routes()), *graphql.ROUTES, *stream.ROUTES)
    )


def all_routes() -> tuple[Route[Call], ...]:
    return get_route_table().routes


def list_websocket_routes() -> tuple[SocketRoute, ...]:
    others = (*stream.SOCKETS, *exec.SOCKETS, *graphql.SOCKETS)
    return (*others, requests.make_socket_route(others))
