"""Containers on an engine whose logs grow while they are read."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from runtime.container_access import ContainerGone, LogLine, LogLines
from runtime.container_gateway.logs import LogRequest

BATCH = 500


class FakeLogs:
    """Implements the part of `LocalContainerHandlers` that exports use.

    Attributes:
        readers: the number of open logs.
    """

    def __init__(self) -> None:
        self._logs: dict[str, LogLines] = {}
        self._ended: set[str] = set()
        self._grown = trio.Event()
        self.readers = 0

    def write(self, container_id: str, *lines: LogLine) -> None:
        self._logs.setdefault(container_id, []).extend(lines)
        self._wake()

    def end(self, container_id: str) -> None:
        """The container has stopped."""
        self._ended.add(container_id)
        self._wake()

    def start(self, container_id: str) -> None:
        """The container runs again."""
        self._ended.discard(container_id)

    def remove(self, container_id: str) -> None:
        self.end(container_id)
        del self._logs[container_id]

    def _wake(self) -> None:
        self._grown.set()
        self._grown = trio.Event()

    @asynccontextmanager
    async def logs(self, request: LogRequest) -> AsyncIterator[AsyncIterator[LogLines]]:
        if request.task_id not in self._logs:
            raise ContainerGone(f"container {request.task_id} is gone")
        assert request.follow
        self.readers += 1
        try:
            yield _Reader(self, request)
        finally:
            self.readers -= 1


class _Reader(AsyncIterator[LogLines]):
    def __init__(self, engine: FakeLogs, request: LogRequest) -> None:
        self._engine = engine
        self._id = request.task_id
        self._since_s = request.since_s or 0.0
        self._next = 0

    async def __anext__(self) -> LogLines:
        while True:
            lines = self._engine._logs.get(self._id, [])
            batch = lines[self._next : self._next + BATCH]
            self._next += len(batch)
            if wanted := [line for line in batch if line.timestamp_s >= self._since_s]:
                return wanted
            if not batch:
                if self._id in self._engine._ended:
                    raise StopAsyncIteration
                await self._engine._grown.wait()
