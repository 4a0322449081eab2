"""A connection in memory, whose peer answers the first write and then closes it."""

from collections.abc import Callable

import anyio
from anyio.abc import ByteStream


class ScriptedStream(ByteStream):
    """Each read returns one of the pieces that `answer` made of the first write, as a socket does."""

    def __init__(self, answer: Callable[[bytes], list[bytes]]) -> None:
        self._answer = answer
        self._pieces: list[bytes] | None = None

    async def send(self, item: bytes) -> None:
        if self._pieces is None:
            self._pieces = [piece for piece in self._answer(item) if piece]

    async def receive(self, max_bytes: int = 65536) -> bytes:
        if not self._pieces:
            raise anyio.EndOfStream
        return self._pieces.pop(0)

    async def send_eof(self) -> None:
        return

    async def aclose(self) -> None:
        self._pieces = []
