"""Iterators over a container's stdout and stderr, as streamed by the API."""

import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing
from typing import Protocol, Self

import msgspec

from hivemind.client._async.retries import AsyncFailover, AsyncRetries
from hivemind.client.errors import ApiError, ServerUnreachable
from hivemind.client.failover import STABLE_S
from hivemind.client.multiplexed import CONTENT_TYPE, Demultiplexer, LogCursor, Piece


class AsyncPieces(Protocol):
    """An iterator over the chunks of a streamed response. It must be closed before the response."""

    def __aiter__(self) -> AsyncIterator[bytes]: ...

    async def __anext__(self) -> bytes: ...

    async def aclose(self) -> None: ...


RequestLog = Callable[[Mapping[str, str]], AbstractAsyncContextManager[tuple[Mapping[str, str], AsyncPieces]]]
"""A function that requests a log from the current server with extra headers.

It returns a context manager that yields the response's headers and chunks.
"""


class AsyncOutput:
    """An iterator over the stdout and stderr chunks of one response. It must be closed before the response.

    Older nodes do not separate the two streams, so all their output appears as stdout.
    """

    def __init__(self, content_type: str, chunks: AsyncPieces) -> None:
        self._chunks = chunks
        self._content_type = content_type
        self._frames = Demultiplexer()
        self._ready: list[Piece] = []

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Piece:
        while not self._ready:
            self._ready = await self._next()
        return self._ready.pop(0)

    async def _next(self) -> list[Piece]:
        chunk = await self._chunks.__anext__()
        if self._content_type.startswith(CONTENT_TYPE):
            return self._frames.feed(chunk)
        if not self._content_type.startswith("application/json"):
            return [("stdout", chunk)]
        parts = [chunk]
        async for part in self._chunks:
            parts.append(part)
        return [("stdout", msgspec.json.decode(b"".join(parts))["data"]["logs"].encode())]

    async def aclose(self) -> None:
        await self._chunks.aclose()


class AsyncLog:
    """An iterator over a log's chunks, which resumes a followed log after a disconnect. Call `open` first."""

    _output: AsyncOutput

    def __init__(self, client: AsyncFailover, request: RequestLog) -> None:
        self._client = client
        self._request = request
        self._cursor = LogCursor()
        self._stack = AsyncExitStack()
        self._ready: list[Piece] = []
        self._server = client.server
        self._retries = AsyncRetries(client)
        self._opened_s = 0.0
        self._has_progressed = True

    async def open(self) -> None:
        """Request the log from the current position, with retries. Raises ApiError or ServerUnreachable."""
        headers = {"Accept": f"{CONTENT_TYPE}, */*;q=0.5", **self._cursor.begin_stream()}
        with self._retries as retries:
            while True:
                self._server = self._client.server
                try:
                    found, pieces = await self._stack.enter_async_context(self._request(headers))
                except (ApiError, ServerUnreachable) as error:
                    await retries.recover(self._server, error)
                    continue
                output = AsyncOutput(found.get("Content-Type", ""), pieces)
                self._output = await self._stack.enter_async_context(aclosing(output))
                if await retries.accept(self._server, found, may_be_stale=True):
                    self._opened_s = time.monotonic()
                    return
                await self._stack.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Piece:
        while not self._ready:
            try:
                self._ready = self._cursor.confirm(await self._output.__anext__())
            except (StopAsyncIteration, ServerUnreachable) as error:
                if not self._cursor.is_resumable:
                    raise
                ended = ServerUnreachable(f"{self._server}: the log was interrupted")
                await self._resume(error if isinstance(error, ServerUnreachable) else ended)
        self._has_progressed = True
        return self._ready.pop(0)

    async def _resume(self, error: ServerUnreachable) -> None:
        await self._stack.aclose()
        if self._has_progressed or time.monotonic() - self._opened_s >= STABLE_S:
            self._retries, self._has_progressed = AsyncRetries(self._client, is_resuming=True), False
        await self._retries.recover(self._server, error)
        await self.open()

    async def aclose(self) -> None:
        await self._stack.aclose()


class AsyncOutputLines:
    """An iterator over the text lines of a container's output, with stdout and stderr combined."""

    def __init__(self, output: AsyncIterator[Piece]) -> None:
        self._output = output
        self._ready: list[str] = []
        self._rest = b""
        self._ended = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> str:
        while not self._ready:
            if self._ended:
                raise StopAsyncIteration
            await self._read()
        return self._ready.pop()

    async def _read(self) -> None:
        """Read the next lines into `_ready`, in reverse order."""
        async for _, data in self._output:
            *lines, self._rest = (self._rest + data).split(b"\n")
            if lines:
                self._ready = [line.decode(errors="replace") for line in reversed(lines)]
                return
        self._ended = True
        if self._rest:
            self._ready = [self._rest.decode(errors="replace")]
