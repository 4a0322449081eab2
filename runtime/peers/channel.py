"""The interfaces of the peer channel, which carries calls and byte streams between nodes.

`hivemind.peer` implements these protocols; tests have their own implementations.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

from runtime.bulk_transfer import Steps


class PeerStream(Protocol):
    """A bidirectional byte stream with half-close, for one sender and one receiver at a time.

    `sending` and `receiving` are generator versions of `send` and `receive`, for bulk transfers in worker threads
    (`runtime.bulk_transfer.run_transfer_in_threads`). Only one of them may run at a time, and nothing else may
    use the stream meanwhile.

    `left` returns when the other side has closed the stream, even if input from it is still unread. However, any data
    that the other side's kernel has yet to send must arrive first. The other side can avoid that delay by calling
    `discard_unsent_on_close`.
    """

    async def send(self, data: bytes | bytearray | memoryview) -> None: ...
    async def receive(self) -> bytes: ...
    def sending(self, data: bytes | bytearray | memoryview) -> Steps[None]: ...
    def receiving(self) -> Steps[bytes]: ...
    async def send_eof(self) -> None: ...
    async def left(self) -> None: ...
    def discard_unsent_on_close(self) -> None: ...
    async def aclose(self) -> None: ...


StreamHandler = Callable[[str, Any, Any], Awaitable[None]]
"""A handler for an incoming stream. It gets the caller's node id, the request and the `PeerStream`."""


class PeerStreams(Protocol):
    """Opens streams to other nodes and serves incoming streams. Raises PeerError."""

    def serve_stream(self, service: str, handler: StreamHandler) -> None: ...
    def open_stream(self, node_id: str, service: str, request: Any) -> AbstractAsyncContextManager[Any]: ...


class PeerChannel(Protocol):
    """Makes and serves calls and streams between nodes. Raises PeerError.

    Before it handles a request, the other node waits until it has applied the Raft log up to `index`.
    """

    def serve(self, service: str, handler: Callable[[str, Any], Awaitable[Any]]) -> None: ...
    def serve_stream(self, service: str, handler: StreamHandler) -> None: ...
    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float, index: int = 0) -> Any: ...
    def open_stream(
        self, node_id: str, service: str, request: Any, *, index: int = 0
    ) -> AbstractAsyncContextManager[Any]: ...
