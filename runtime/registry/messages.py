"""The requests and answers of the cluster's image registry, independent of the server that carries them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any

import msgspec
from msgspec import Struct, field

from consensus.model.origin import Origin

TOKEN_USER = "_token"
"""The user name with which a token is sent as password, as Docker knows no other way. No user can have it."""

Bytes = bytes | bytearray | memoryview


class RegistryRequest(Struct, frozen=True, kw_only=True):
    """`path` is decoded and begins with ``/v2/``. Names of `headers` are in lowercase. A piece of `body` is valid until
    the next one is asked for."""

    method: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: AsyncIterator[Bytes]


class RegistryCaller(Struct, frozen=True):
    """Who sends a request.

    Attributes:
        may_pull, may_push: whether images of a namespace may be read and written.
        origin: returns the origin of a command about an image, for the audit log; None for a node itself.
    """

    may_pull: Callable[[str], bool]
    may_push: Callable[[str], bool]
    origin: Callable[[str], Origin | None] = lambda image: None


class RegistryAnswer(Struct, frozen=True, kw_only=True):
    """`headers` include Content-Length wherever there may be a body."""

    status: int
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | AbstractAsyncContextManager[AsyncIterator[bytes]] = b""


AnswerRegistry = Callable[[RegistryRequest, RegistryCaller], Awaitable[RegistryAnswer]]
"""Answers a request whose sender is known. Errors are answers, too."""
AnswerUser = Callable[[RegistryRequest, str], Awaitable[RegistryAnswer]]
"""Answers a request with the login of a user, from an IP address."""
LOOPBACK_HEADER = "Hivemind-Registry"
"""In answers to ``/v2/``: host and port of the registry on the node's loopback, where users may push without TLS, and a
random word. A client that gets the same word there is on the same machine."""


def json_answer(status: int, value: Any) -> RegistryAnswer:
    body = msgspec.json.encode(value)
    headers = {"Content-Type": "application/json", "Content-Length": str(len(body))}
    return RegistryAnswer(status=status, headers=headers, body=body)


def refusal(status: int, code: str, message: str) -> RegistryAnswer:
    """An error in the form of the OCI distribution specification."""
    return json_answer(status, {"errors": [{"code": code, "message": message}]})
