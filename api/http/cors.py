"""CORS: decides which cross-origin web pages may use this API from a browser. Pure.

Browsers open WebSockets without a preflight request, so the server checks their origin itself.
"""

from collections.abc import Mapping, Set
from typing import Any
from urllib.parse import urlsplit

from api.http.proxies import came_via_api_domain
from api.http.responses import Reply
from consensus.model.node import Node
from consensus.store.state import State

_METHODS = "GET, HEAD, POST, PUT, PATCH, DELETE"
_EXPOSED = (
    "ETag, Idempotency-Replayed, Retry-After, X-RateLimit-Limit, X-RateLimit-Remaining, X-RateLimit-Reset,"
    " X-Hivemind-Index, X-Hivemind-Leader, X-Hivemind-Last-Contact-Ms, X-Hivemind-Namespace, X-Hivemind-Stale"
)
_PREFLIGHT_MAX_AGE_S = 7200
"""How long browsers may cache a preflight response. This is the longest time that they honour."""


def list_node_origins(state: State, scope: Mapping[str, Any]) -> frozenset[str]:
    """Return the origins of all nodes' APIs, since any node may have served the dashboard.

    The origins use the scheme of the request in the ASGI `scope`, so that a page loaded over HTTPS never fails over to
    plain HTTP. The set is empty for a page served from the API's domain: the browser does not trust the nodes' own
    certificates, and DNS provides the failover to another node.
    """
    if came_via_api_domain(scope):
        return frozenset()
    return frozenset(format_node_api_origin(_get_scheme(scope), node) for node in state.nodes.values())


def is_node_origin(origin: str, state: State, scope: Mapping[str, Any]) -> bool:
    """Return whether `origin` is a node's API, at the node's own address or at a floating address."""
    if came_via_api_domain(scope):
        return False
    scheme, addresses = _get_scheme(scope), (None, *state.addresses)
    return any(origin == format_node_api_origin(scheme, node, at) for node in state.nodes.values() for at in addresses)


def _get_scheme(scope: Mapping[str, Any]) -> str:
    return "https" if scope["scheme"] in ("https", "wss") else "http"


def format_node_api_origin(scheme: str, node: Node, address: str | None = None) -> str:
    """Return the URL of a node's API, by default at its own address."""
    address = address or node.facts.address
    return f"{scheme}://{f'[{address}]' if ':' in address else address}:{node.facts.api_port}"


def handle_preflight(method: str, headers: Mapping[str, str], origins: Set[str]) -> Reply | None:
    """Return the response to a preflight request, or None for other requests. `headers` has lowercase names."""
    if method != "OPTIONS" or headers.get("origin") not in origins or "access-control-request-method" not in headers:
        return None
    allowed = {
        "Access-Control-Allow-Methods": _METHODS,
        "Access-Control-Allow-Headers": headers.get("access-control-request-headers", ""),
        "Access-Control-Max-Age": str(_PREFLIGHT_MAX_AGE_S),
    }
    return Reply(204, {name: value for name, value in allowed.items() if value}, b"")


def add_cors_headers(answer: dict[str, str], origin: str | None, origins: Set[str]) -> None:
    """Add the CORS headers for `origin` to the response headers `answer`. Does nothing if `origins` is empty."""
    if not origins:
        return
    answer["Vary"] = ", ".join(filter(None, (answer.get("Vary"), "Origin")))
    if origin in origins:
        answer["Access-Control-Allow-Origin"] = str(origin)
        answer["Access-Control-Allow-Credentials"] = "true"
        answer["Access-Control-Expose-Headers"] = _EXPOSED


def may_open_websocket(origin: str | None, host: str | None, origins: Set[str]) -> bool:
    """Return whether a page of `origin` may open a WebSocket at `host`. Clients other than browsers send no origin."""
    return not origins or origin is None or origin in origins or urlsplit(origin).netloc == host
