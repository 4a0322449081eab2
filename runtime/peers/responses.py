"""The response format of RPCs between nodes: either a value or an error.

Errors cross the network as codes, and are raised again as exceptions.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import msgspec
from msgspec import Struct

from runtime.container_access import (
    ContainerGone,
    EngineRefusal,
    EngineTrouble,
    FileMissing,
    GatewayError,
    ImageNotScanned,
    NodeUnreachable,
    ScannerMissing,
)
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader


class Response(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A value, or if `error` is not empty, the code and message of an error."""

    value: Any = None
    error: str = ""
    message: str = ""


class ErrorCodeMapping(Struct, frozen=True):
    """The mapping between exceptions and wire error codes for a group of services.

    Attributes:
        base: the base class of the errors that a node sends to its caller. It is also raised for an unknown code or an
            invalid response.
        unreachable: raised if the node does not respond.
        by_code: the subclasses that callers can distinguish, by code. Each subclass must be listed before its base
            class.
    """

    base: type[Exception]
    unreachable: type[Exception]
    by_code: Mapping[str, type[Exception]]

    def encode_error(self, error: Exception) -> Response:
        code = next((code for code, kind in self.by_code.items() if isinstance(error, kind)), "error")
        return Response(error=code, message=str(error))

    def decode_request[Q](self, body: Any, kind: type[Q]) -> Q:
        """Decode a request from another node as `kind`. Raises `base` if it is invalid."""
        try:
            return msgspec.convert(body, kind)
        except msgspec.ValidationError as error:
            raise self.base(f"invalid request: {error}") from error

    def raise_if_error(self, code: str, message: str) -> None:
        """Raise the error that another node has sent, unless `code` is empty."""
        if code:
            raise self.by_code.get(code, self.base)(message)

    @contextmanager
    def translate_peer_errors(self, node_id: str, *, decodes: bool = True) -> Iterator[None]:
        """Translate the peer channel's errors into this group's exceptions.

        With `decodes`, framing and decoding errors are translated too.
        """
        try:
            yield
        except PeerError as error:
            raise self.unreachable(f"node {node_id} does not respond: {error}") from error
        except (FrameError, msgspec.MsgspecError) as error:
            if not decodes:
                raise
            raise self.base(f"invalid response from node {node_id}: {error}") from error

    async def read(self, frames: FrameReader, node_id: str) -> Response | None:
        """Read the next `Response` from a stream, and raise its error if it has one. Returns None at the end."""
        with self.translate_peer_errors(node_id):
            data = await frames.next()
            response = None if data is None else msgspec.msgpack.decode(data, type=Response)
        if response is not None:
            self.raise_if_error(response.error, response.message)
        return response

    async def require_response(self, frames: FrameReader, node_id: str) -> Response:
        """Read the next `Response` from a stream, and raise its error if it has one.

        Raises `unreachable` at the end of the stream.
        """
        if (response := await self.read(frames, node_id)) is None:
            raise self.unreachable(f"node {node_id} closed the connection without a response")
        return response


_KINDS = (ContainerGone, EngineTrouble, FileMissing, EngineRefusal, ScannerMissing, ImageNotScanned)
GATEWAY_ERRORS = ErrorCodeMapping(GatewayError, NodeUnreachable, {kind.code: kind for kind in _KINDS})
