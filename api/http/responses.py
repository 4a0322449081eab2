"""The result types of API handlers, the JSON envelope, and the HTTP reply that is sent to the client."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any

import msgspec
from msgspec import Struct

from api.http.errors import ApiError, make_error_envelope

JSON = "application/json"
_encoder = msgspec.json.Encoder()


class Response(Struct, frozen=True):
    """A handler's JSON result. `data` is sent inside the standard envelope."""

    data: Any
    status: int = 200


class RawResponse(Struct, frozen=True):
    """A handler's result that is sent as is, without an envelope. `digest` is the body's digest, or "" if unknown."""

    body: bytes
    content_type: str
    status: int = 200
    digest: str = ""


StreamedBody = AbstractAsyncContextManager[AsyncIterator[bytes]]
"""A body that is generated while it is sent. An exception on entering it still becomes an error response."""


class StreamedResponse(Struct, frozen=True):
    body: StreamedBody
    content_type: str


class Reply(Struct, frozen=True):
    """A complete HTTP response. Each header occurs once."""

    status: int
    headers: dict[str, str]
    body: bytes | StreamedBody


class Message(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of a change: a message, and the `name` or `id` of the changed resource.

    Attributes:
        namespace: the namespace in which an unqualified name was found, unless that is `default`.
        warnings: effects of the change that the user may not have intended.
    """

    name: str | None = None
    id: str | None = None
    namespace: str | None = None
    message: str
    warnings: list[str] = []


class _Envelope(Struct, frozen=True, kw_only=True):
    success: bool = True
    data: Any


def encode_success_envelope(data: Any) -> bytes:
    return _encoder.encode(_Envelope(data=data))


def encode_response(answer: Response) -> RawResponse:
    return RawResponse(encode_success_envelope(answer.data), JSON, answer.status)


def encode_error(error: ApiError) -> bytes:
    return _encoder.encode(make_error_envelope(error))


def make_reply(status: int, body: bytes, content_type: str, headers: Mapping[str, str]) -> Reply:
    return Reply(status, {"Content-Type": content_type, "Content-Length": str(len(body)), **headers}, body)


def make_error_reply(error: ApiError) -> Reply:
    return make_reply(error.status, encode_error(error), JSON, error.headers)


def encode(value: Any) -> bytes:
    """Return `value` as JSON, without an envelope."""
    return _encoder.encode(value)
