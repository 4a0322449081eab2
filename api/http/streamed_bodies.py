"""Streamed HTTP response bodies of any length, sent chunk by chunk."""

import math
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from types import TracebackType

import structlog

from api.http.shutdown_signal import ShutdownSignal
from runtime.volumes.results import FAILURE_MARK, VolumeError

log = structlog.get_logger()


class StreamedByteBody[T]:
    """A streamed body that converts each item of `pieces` to bytes.

    An exception raised while the body is being entered still becomes an error response.
    """

    def __init__(self, pieces: AbstractAsyncContextManager[AsyncIterator[T]], render: Callable[[T], bytes]) -> None:
        self._pieces = pieces
        self._render = render
        self._iterator: AsyncIterator[T] | None = None

    async def __aenter__(self) -> StreamedByteBody[T]:
        self._iterator = await self._pieces.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._pieces.__aexit__(kind, error, trace)

    def __aiter__(self) -> StreamedByteBody[T]:
        return self

    async def __anext__(self) -> bytes:
        if self._iterator is None:
            raise RuntimeError("enter the body before reading it")
        return self._render(await self._iterator.__anext__())


class LongRunningBody[T](StreamedByteBody[T]):
    """A long-running streamed body, which is aborted when the node shuts down."""

    def __init__(
        self,
        pieces: AbstractAsyncContextManager[AsyncIterator[T]],
        render: Callable[[T], bytes],
        closing: ShutdownSignal,
    ) -> None:
        super().__init__(pieces, render)
        self._closing = closing

    async def __anext__(self) -> bytes:
        with self._closing.wait_scope(math.inf):
            return await super().__anext__()
        raise ConnectionAbortedError("the node is shutting down")


class VolumeArchiveBody(LongRunningBody[bytes]):
    """A streamed volume archive. If it fails midway, the reason is sent before the response is aborted."""

    def __init__(self, pieces: AbstractAsyncContextManager[AsyncIterator[bytes]], closing: ShutdownSignal) -> None:
        super().__init__(pieces, bytes, closing)
        self._failure: VolumeError | None = None

    async def __anext__(self) -> bytes:
        if self._failure is not None:
            raise ConnectionAbortedError(str(self._failure))
        try:
            return await super().__anext__()
        except VolumeError as error:
            log.warning("archive_broken_off", reason=str(error))
            self._failure = error
            return FAILURE_MARK + str(error).encode(errors="backslashreplace")
