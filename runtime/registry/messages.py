"""Request and response types for the cluster's image registry, independent of the HTTP server."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any

import msgspec
from msgspec import Struct, field

from consensus.model.request_origin import Origin

TOKEN_USER = "_token"
"""The user name under which a token is sent as the password, since Docker supports no other way. No real user can have
this name.
"""

Bytes = bytes | bytearray | memoryview


class RegistryRequest(Struct, frozen=True, kw_only=True):
    """An HTTP request to the registry.

    `path` is URL-decoded and begins with ``/v2/``. The names in `headers` are lowercase. Each chunk of `body` is valid
    only until the next is requested.
    """

    method: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: AsyncIterator[Bytes]


class RegistryCaller(Struct, frozen=True):
    """The authenticated sender of a registry request.

    Attributes:
        may_pull, may_push: return whether the caller may read or write the images of a namespace.
        origin: returns the audit log origin for a command about an image; None if the caller is a node.
    """

    may_pull: Callable[[str], bool]
    may_push: Callable[[str], bool]
    origin: Callable[[str], Origin | None] = lambda image: None


class RegistryResponse(Struct, frozen=True, kw_only=True):
    """An HTTP response from the registry. `headers` must include Content-Length whenever a body is allowed."""

    status: int
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | AbstractAsyncContextManager[AsyncIterator[bytes]] = b""


RegistryHandler = Callable[[RegistryRequest, RegistryCaller], Awaitable[RegistryResponse]]
"""Handler for an authenticated request. Errors are returned as responses."""
UserRequestHandler = Callable[[RegistryRequest, str], Awaitable[RegistryResponse]]
"""Handler for a request with user credentials. The second argument is the client's IP address."""
LOOPBACK_HEADER = "Hivemind-Registry"
"""Header in responses to ``/v2/`` that lets a client detect that it runs on the node's machine.

The header holds the host and port of the node's loopback registry, where users may push without TLS, and a random
token. A client that gets the same token from that address is on the same machine.
"""


def json_response(status: int, value: Any) -> RegistryResponse:
    body = msgspec.json.encode(value)
    headers = {"Content-Type": "application/json", "Content-Length": str(len(body))}
    return RegistryResponse(status=status, headers=headers, body=body)


def error_response(status: int, code: str, message: str) -> RegistryResponse:
    """Return an error response in the format of the OCI distribution specification."""
    return json_response(status, {"errors": [{"code": code, "message": message}]})
