"""Typed RPC between nodes: call an operation on any node, local or remote, through one interface.

A module declares its `Service` next to the code that does the work, and registers that code with `NodeRpc.serve`. An
operation whose input or output is a stream is a `StreamingService`.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Concatenate

import msgspec
from msgspec import Struct

from runtime.peers.channel import PeerChannel, PeerStream, StreamHandler
from runtime.peers.responses import GATEWAY_ERRORS, ErrorCodeMapping, Response

NOTHING: type[None] = type(None)
"""The type of a request or response without content."""


class Service[Q, R](Struct, frozen=True, eq=False):
    """The declaration of an RPC that a node serves.

    Nodes with other versions call it too, so its name and encoding must never change.

    Attributes:
        timeout_s: how long a caller waits for another node.
        envelope: the field of the response message that holds the result. Some older services use "": they send the
            bare result, and so cannot send errors.
    """

    name: str
    request: type[Q]
    response: type[R]
    timeout_s: float = 10.0
    errors: ErrorCodeMapping = GATEWAY_ERRORS
    envelope: str = "value"


class StreamingService[**P, R](Struct, frozen=True, eq=False):
    """The declaration of an RPC that needs a stream.

    Its handler takes the parameters `P`, and returns a context manager or an awaitable.

    Attributes:
        call_remote: the client side, which performs the call over a stream to the node with the given id.
        respond: the server side of that stream. It gets the handler, the caller's id, the request and the stream.
    """

    name: str
    call_remote: Callable[Concatenate[NodeRpc, str, P], R]
    respond: Callable[[Callable[P, R], str, Any, PeerStream], Awaitable[None]]


class NodeRpc:
    """The RPC client and server of this node.

    Args:
        node_id: this node's id.
        get_index: returns the Raft log index that this node has applied. A called node waits until it has applied that
            index too.
    """

    def __init__(self, node_id: str, channel: PeerChannel, get_index: Callable[[], int]) -> None:
        self.node_id = node_id
        self._channel = channel
        self._get_index = get_index
        self._handlers: dict[str, Callable[..., Any]] = {}

    def serve[Q, R](self, service: Service[Q, R], handler: Callable[[Q], Awaitable[R]]) -> None:
        """Register `handler` for calls to `service` from any node, including this one."""
        self._channel.serve(service.name, partial(_handle_service_call, service, handler))
        self._handlers[service.name] = handler

    async def call[Q, R](self, node_id: str, service: Service[Q, R], request: Q) -> R:
        """Call a service on a node and return its response. Raises the errors of `service.errors`."""
        if node_id == self.node_id:
            response: R = await self._handlers[service.name](request)
            return response
        body, index = msgspec.to_builtins(request), self._get_index()
        with service.errors.translate_peer_errors(node_id):
            body = await self._channel.call(node_id, service.name, body, timeout_s=service.timeout_s, index=index)
            if service.envelope:
                outcome = msgspec.convert(body, Response)
                service.errors.raise_if_error(outcome.error, outcome.message)
                body = body.get(service.envelope)
            return msgspec.convert(body, service.response)

    def serve_streaming[**P, R](self, service: StreamingService[P, R], handler: Callable[P, R]) -> None:
        """Register `handler` for calls to a streaming service from any node, including this one."""
        self.serve_stream(service.name, partial(service.respond, handler))
        self._handlers[service.name] = handler

    def call_streaming[**P, R](
        self, node_id: str, service: StreamingService[P, R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Call a streaming service on a node. A local call runs the handler directly, without encoding or copying."""
        if node_id == self.node_id:
            handler: Callable[P, R] = self._handlers[service.name]
            return handler(*args, **kwargs)
        return service.call_remote(self, node_id, *args, **kwargs)

    def serve_stream(self, service: str, handler: StreamHandler) -> None:
        self._channel.serve_stream(service, handler)

    def open_stream(self, node_id: str, service: str, request: Any) -> AbstractAsyncContextManager[Any]:
        """Open a PeerStream to another node. Raises PeerError."""
        return self._channel.open_stream(node_id, service, msgspec.to_builtins(request), index=self._get_index())


async def _handle_service_call[Q, R](
    service: Service[Q, R], handler: Callable[[Q], Awaitable[R]], peer: str, body: Any
) -> Any:
    if not service.envelope:
        return msgspec.to_builtins(await handler(msgspec.convert(body, service.request)))
    try:
        request = service.errors.decode_request(body, service.request)
        return {service.envelope: msgspec.to_builtins(await handler(request))}
    except service.errors.base as error:
        return msgspec.to_builtins(service.errors.encode_error(error))
