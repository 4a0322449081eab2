"""Finds the route that serves a path, and compares routes' access guards (basic auth, IP allowlist, login)."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from consensus.model.http_route import HttpRoute, wildcard_of

RouteKey = tuple[str, str, bool]
GUARDS = ("basic_auth", "allow_from", "login")


def find_serving_route(routes: Mapping[RouteKey, HttpRoute], request: HttpRoute) -> HttpRoute | None:
    """Return the route in `routes` that would handle requests for the domain and path of `request`."""
    return next((routes[key] for key in _list_matching_route_keys(request) if key in routes), None)


def _list_matching_route_keys(request: HttpRoute) -> Iterator[RouteKey]:
    for domain in (request.domain, wildcard_of(request.domain)):
        if request.exact:
            yield domain, request.path, True
        path = request.path.rstrip("/")
        while path:
            yield domain, path, False
            path = path.rpartition("/")[0]
        yield domain, "/", False


def list_missing_guards(route: HttpRoute, other: HttpRoute | None) -> list[str]:
    """Return the names of the access guards that `other` has and `route` lacks."""
    return [name for name in GUARDS if other is not None and getattr(other, name) and not getattr(route, name)]


def inherit_guards(route: HttpRoute, other: HttpRoute | None) -> HttpRoute:
    return replace(route, **{name: getattr(other, name) for name in list_missing_guards(route, other)})


def format_route(route: HttpRoute) -> str:
    return route.domain + ("" if route.path == "/" else route.path)
