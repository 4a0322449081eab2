"""API routes that serve the OpenAPI document, and the HTML reference page generated from it."""

from functools import lru_cache
from typing import Any

from api.dispatch.call import Call
from api.dispatch.websocket_routes import SocketRoute
from api.http.responses import JSON, RawResponse, encode
from api.resources.route import Route, RouteTable
from consensus.authorization.access import Access
lazy from api.openapi.document import build_openapi_document
lazy from api.openapi.html_page import render


def make_routes(sockets: tuple[SocketRoute, ...]) -> tuple[Route[Call], ...]:
    """Return the routes that serve the API documentation, which covers the route table and `sockets`."""

    @lru_cache(maxsize=4)
    def _document(table: RouteTable[Any], version: str) -> dict[str, Any]:
        return build_openapi_document(table.routes, version=version, sockets=sockets)

    @lru_cache(maxsize=4)
    def _encoded(table: RouteTable[Any], version: str) -> bytes:
        return encode(_document(table, version))

    @lru_cache(maxsize=4)
    def _page(table: RouteTable[Any], version: str) -> bytes:
        return render(_document(table, version)).encode()

    async def get_openapi(call: Call) -> RawResponse:
        """Get the OpenAPI document."""
        return RawResponse(_encoded(call.services.table, call.deps.settings.version), JSON)

    async def get_docs(call: Call) -> RawResponse:
        """Get the API reference as an HTML page."""
        return RawResponse(_page(call.services.table, call.deps.settings.version), "text/html; charset=utf-8")

    return (
        Route(
            method="GET",
            path="/openapi.json",
            access=Access.PUBLIC,
            handler=get_openapi,
            enveloped=False,
            batchable=False,
        ),
        Route(
            method="GET", path="/docs", access=Access.PUBLIC, handler=get_docs, media_type="text/html", batchable=False
        ),
    )
