"""The list of all routes and WebSockets."""

from __future__ import annotations

from functools import cache

from api.call import Call
from api.route import Route, check
from api.routes import batch, docs, exec, graphql, requests, stream
from api.routes.nouns import MODULES
from api.sockets import SocketRoute


@cache
def all_routes() -> tuple[Route[Call], ...]:
    """Raises RouteTableError if a route does not declare its access."""
    return check(route for module in (*MODULES, batch, docs, graphql, stream) for route in module.ROUTES)


def all_sockets() -> tuple[SocketRoute, ...]:
    return (*stream.SOCKETS, *exec.SOCKETS, *graphql.SOCKETS, *requests.SOCKETS)
