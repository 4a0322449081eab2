"""Iterate over streaming responses of Docker's API as raw bytes, JSON documents or stdout/stderr frames."""

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from types import TracebackType
from typing import Any, Self

import msgspec

from runtime.engine.docker_api.connection_pool import EngineResponse
from runtime.engine.docker_api.errors import DockerConnectionError, DockerError
from runtime.engine.docker_api.multiplexed import FrameError, FrameParser, LineParser, Message
from runtime.engine.docker_api.network_stream import BrokenConnection

Opener = Callable[[], Awaitable[EngineResponse]]


class ResponseStream[Item]:
    """A streaming response, usable as an async context manager and as an iterator over its items.

    The request is sent on entering the context, or else when the first item is requested. Both raise DockerError, or
    DockerConnectionError if the connection breaks. `raw` selects a faster parser for many small chunks; see
    `EngineResponse.chunks`.
    """

    def __init__(
        self, opener: Opener, decode: Callable[[bytes], list[Item]], pending: Callable[[], bool], *, raw: bool = False
    ) -> None:
        self._raw = raw
        self._opener = opener
        self._decode = decode
        self._pending = pending
        self._ready: deque[Item] = deque()
        self._answer: EngineResponse | None = None
        self._chunks: AsyncIterator[bytes] | None = None
        self._ended = False

    async def __aenter__(self) -> Self:
        await self._open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        while not self._ready:
            if self._ended:
                raise StopAsyncIteration
            await self._read_next_chunk()
        return self._ready.popleft()

    async def get_available(self) -> list[Item]:
        """Wait for an item, and return all that have arrived; empty at the end."""
        while not self._ready and not self._ended:
            await self._read_next_chunk()
        items = list(self._ready)
        self._ready.clear()
        return items

    async def get(self) -> Item | None:
        """Return the next item, or None at the end, like `get` of aiodocker's subscriber."""
        return await anext(self, None)

    async def aclose(self) -> None:
        """Close the connection, without reading the rest."""
        self._ended = True
        answer, self._answer, self._chunks = self._answer, None, None
        if answer is not None:
            await answer.aclose()

    async def _open(self) -> EngineResponse:
        if self._answer is None:
            self._answer = await self._opener()
        return self._answer

    async def _read_next_chunk(self) -> None:
        answer = await self._open()
        if self._chunks is None:
            self._chunks = answer.chunks(raw=self._raw)
        try:
            chunk = await anext(self._chunks, None)
            self._ready.extend(self._decode(chunk) if chunk else ())
        except BrokenConnection as error:
            await self.aclose()
            raise DockerConnectionError(f"the engine's response was interrupted: {error}") from error
        except (FrameError, msgspec.DecodeError) as error:
            await self.aclose()
            raise DockerConnectionError(f"invalid response from the engine: {error}") from error
        except BaseException:
            await self.aclose()
            raise
        if chunk is None:
            await self.aclose()
            if self._pending():
                raise DockerConnectionError("the engine's response was interrupted")


def json_stream(opener: Opener, *, raw: bool = False) -> ResponseStream[dict[str, Any]]:
    """Return a stream of JSON documents, one per line.

    A document that reports an error, as after a failed pull, is raised as DockerError(500).
    """
    lines = LineParser()

    def decode(chunk: bytes) -> list[dict[str, Any]]:
        documents = [msgspec.json.decode(line, type=dict[str, Any]) for line in lines.feed(chunk) if line.strip()]
        for document in documents:
            if (message := _find_error_message(document)) is not None:
                raise DockerError(500, message)
        return documents

    return ResponseStream(opener, decode, lambda: False, raw=raw)


def _find_error_message(document: dict[str, Any]) -> str | None:
    """Return a document's error message, or None. Since API 1.48, `error` is deprecated for `errorDetail`."""
    detail, error = document.get("errorDetail"), document.get("error")
    if isinstance(error, str):
        return error
    if isinstance(detail, dict) and detail:
        return str(detail.get("message") or f"the engine reported an error without a message: {detail}")
    return None


def frame_stream(opener: Opener, *, raw: bool = False) -> ResponseStream[Message]:
    """Return a stream of multiplexed stdout and stderr frames."""
    frames = FrameParser()
    return ResponseStream(opener, frames.feed, lambda: frames.has_partial_frame, raw=raw)


def raw_stream(opener: Opener, *, raw: bool = False) -> ResponseStream[Message]:
    """Return a stream of unframed bytes, such as tty output or an archive. Each chunk becomes a stdout message."""
    return ResponseStream(opener, lambda chunk: [Message(1, chunk)], lambda: False, raw=raw)
