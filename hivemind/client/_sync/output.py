# Made from _async by scripts/sync_client.py; change it there.
"""Iterators over a container's stdout and stderr, as streamed by the API."""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing
from typing import Protocol, Self

import msgspec

from hivemind.client._sync.retries import SyncFailover, SyncRetries
from hivemind.client.errors import ApiError, ServerUnreachable
from hivemind.client.failover import STABLE_S
from hivemind.client.multiplexed import CONTENT_TYPE, Demultiplexer, LogCursor, Piece


class SyncPieces(Protocol):
    """An iterator over the chunks of a streamed response. It must be closed before the response."""

    def __iter__(self) -> Iterator[bytes]: ...

    def __next__(self) -> bytes: ...

    def close(self) -> None: ...


RequestLog = Callable[[Mapping[str, str]], AbstractContextManager[tuple[Mapping[str, str], SyncPieces]]]
"""A function that requests a log from the current server with extra headers.

It returns a context manager that yields the response's headers and chunks.
"""


class SyncOutput:
    """An iterator over the stdout and stderr chunks of one response. It must be closed before the response.

    Older nodes do not separate the two streams, so all their output appears as stdout.
    """

    def __init__(self, content_type: str, chunks: SyncPieces) -> None:
        self._chunks = chunks
        self._content_type = content_type
        self._frames = Demultiplexer()
        self._ready: list[Piece] = []

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Piece:
        while not self._ready:
            self._ready = self._next()
        return self._ready.pop(0)

    def _next(self) -> list[Piece]:
        chunk = self._chunks.__next__()
        if self._content_type.startswith(CONTENT_TYPE):
            return self._frames.feed(chunk)
        if not self._content_type.startswith("application/json"):
            return [("stdout", chunk)]
        parts = [chunk]
        for part in self._chunks:
            parts.append(part)
        return [("stdout", msgspec.json.decode(b"".join(parts))["data"]["logs"].encode())]

    def close(self) -> None:
        self._chunks.close()


class SyncLog:
    """An iterator over a log's chunks, which resumes a followed log after a disconnect. Call `open` first."""

    _output: SyncOutput

    def __init__(self, client: SyncFailover, request: RequestLog) -> None:
        self._client = client
        self._request = request
        self._cursor = LogCursor()
        self._stack = ExitStack()
        self._ready: list[Piece] = []
        self._server = client.server
        self._retries = SyncRetries(client)
        self._opened_s = 0.0
        self._has_progressed = True

    def open(self) -> None:
        """Request the log from the current position, with retries. Raises ApiError or ServerUnreachable."""
        headers = {"Accept": f"{CONTENT_TYPE}, */*;q=0.5", **self._cursor.begin_stream()}
        with self._retries as retries:
            while True:
                self._server = self._client.server
                try:
                    found, pieces = self._stack.enter_context(self._request(headers))
                except (ApiError, ServerUnreachable) as error:
                    retries.recover(self._server, error)
                    continue
                output = SyncOutput(found.get("Content-Type", ""), pieces)
                self._output = self._stack.enter_context(closing(output))
                if retries.accept(self._server, found, may_be_stale=True):
                    self._opened_s = time.monotonic()
                    return
                self._stack.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Piece:
        while not self._ready:
            try:
                self._ready = self._cursor.confirm(self._output.__next__())
            except (StopIteration, ServerUnreachable) as error:
                if not self._cursor.is_resumable:
                    raise
                ended = ServerUnreachable(f"{self._server}: the log was interrupted")
                self._resume(error if isinstance(error, ServerUnreachable) else ended)
        self._has_progressed = True
        return self._ready.pop(0)

    def _resume(self, error: ServerUnreachable) -> None:
        self._stack.close()
        if self._has_progressed or time.monotonic() - self._opened_s >= STABLE_S:
            self._retries, self._has_progressed = SyncRetries(self._client, is_resuming=True), False
        self._retries.recover(self._server, error)
        self.open()

    def close(self) -> None:
        self._stack.close()


class SyncOutputLines:
    """An iterator over the text lines of a container's output, with stdout and stderr combined."""

    def __init__(self, output: Iterator[Piece]) -> None:
        self._output = output
        self._ready: list[str] = []
        self._rest = b""
        self._ended = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> str:
        while not self._ready:
            if self._ended:
                raise StopIteration
            self._read()
        return self._ready.pop()

    def _read(self) -> None:
        """Read the next lines into `_ready`, in reverse order."""
        for _, data in self._output:
            *lines, self._rest = (self._rest + data).split(b"\n")
            if lines:
                self._ready = [line.decode(errors="replace") for line in reversed(lines)]
                return
        self._ended = True
        if self._rest:
            self._ready = [self._rest.decode(errors="replace")]
