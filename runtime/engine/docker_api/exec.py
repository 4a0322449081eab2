"""The exec endpoints of Docker's API (`container.exec()`), and the bidirectional streams of exec and attach."""

from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any, Self

from runtime.engine.docker_api.connection import EngineConnection
from runtime.engine.docker_api.connection_pool import EngineResponse
from runtime.engine.docker_api.errors import DockerConnectionError
from runtime.engine.docker_api.multiplexed import FrameError, FrameParser, Message
from runtime.engine.docker_api.network_stream import BrokenConnection, NetworkStream

_READ_BYTES = 64 * 1024

Upgrade = Callable[[], Awaitable[tuple[EngineResponse, NetworkStream]]]


class Stream:
    """The input and output of an exec or an attached container; an async context manager.

    With a tty, all output is stdout. Methods raise DockerConnectionError if the connection breaks.
    """

    def __init__(self, upgrade: Upgrade, *, tty: bool) -> None:
        self._upgrade = upgrade
        self._parser = None if tty else FrameParser()
        self._ready: list[Message] = []
        self._answer: EngineResponse | None = None
        self._network: NetworkStream | None = None

    async def __aenter__(self) -> Self:
        await self._open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def write_in(self, data: bytes) -> None:
        """Write to the command's stdin."""
        network = await self._open()
        try:
            await network.write(data)
        except BrokenConnection as error:
            raise DockerConnectionError(f"the exec's connection broke: {error}") from error

    async def write_eof(self) -> None:
        """Close the command's stdin; its output stays open. Does nothing over TLS, which has no half-close."""
        network = await self._open()
        try:
            await network.write_eof()
        except BrokenConnection as error:
            raise DockerConnectionError(f"the exec's connection broke: {error}") from error

    async def read_out(self) -> Message | None:
        """Return the next chunk of output, or None at the end."""
        return None if await self.peek_out() is None else self._ready.pop(0)

    async def peek_out(self) -> Message | None:
        """Return the next chunk of output without consuming it, or None at the end."""
        network = await self._open()
        while not self._ready:
            try:
                data = await network.read(_READ_BYTES)
                if not data:
                    return None
                self._ready = [Message(1, data)] if self._parser is None else self._parser.feed(data)
            except (BrokenConnection, FrameError) as error:
                raise DockerConnectionError(f"the exec's connection broke: {error}") from error
        return self._ready[0]

    async def read_batch(self) -> list[Message]:
        """Wait for output and return all chunks that have arrived, or an empty list at the end."""
        first = await self.read_out()
        ready, self._ready = self._ready, []
        return [] if first is None else [first, *ready]

    async def close(self) -> None:
        """Close the connection. The command keeps running."""
        answer, self._answer = self._answer, None
        if answer is not None:
            await answer.aclose()

    async def _open(self) -> NetworkStream:
        if self._network is None:
            self._answer, self._network = await self._upgrade()
        return self._network


class Exec:
    """One command in a running container."""

    def __init__(self, connection: EngineConnection, id_: str, *, tty: bool) -> None:
        self._connection = connection
        self.id = id_
        self._tty = tty

    async def inspect(self) -> dict[str, Any]:
        """Return the command's state, including `Running`, `ExitCode` and `Pid`.

        Calls GET /exec/{id}/json.
        """
        return await self._connection.json(dict[str, Any], "GET", f"/exec/{self.id}/json")

    async def resize(self, *, h: int, w: int) -> None:
        """Set the size of the command's tty.

        Calls POST /exec/{id}/resize.
        """
        await self._connection.request("POST", f"/exec/{self.id}/resize", params={"h": h, "w": w})

    def start(self) -> Stream:
        """Run the command with its streams attached.

        Calls POST /exec/{id}/start.
        """
        body = {"Detach": False, "Tty": self._tty}
        return Stream(lambda: self._connection.upgrade(f"/exec/{self.id}/start", json=body), tty=self._tty)
