"""A node that was frozen in the middle of a blob, as a paused machine is: the kernel keeps its connections."""

import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from runtime.bulk_transfer import SocketWait, Steps


class _Stream:
    """Implements `runtime.peers.channel.PeerStream`."""

    def __init__(self, connection: trio.SocketStream) -> None:
        self._connection = connection

    async def send(self, data: bytes) -> None:
        await self._connection.send_all(data)

    async def receive(self) -> bytes:
        return bytes(await self._connection.receive_some())

    def sending(self, data: bytes) -> Steps[None]:
        rest = memoryview(data)
        while rest:
            yield SocketWait(self._connection.socket, writable=True)
            rest = rest[os.write(self._connection.socket.fileno(), rest) :]

    def receiving(self) -> Steps[bytes]:
        yield SocketWait(self._connection.socket)
        return os.read(self._connection.socket.fileno(), 65536)

    async def send_eof(self) -> None:
        await self._connection.send_eof()

    async def aclose(self) -> None:
        await self._connection.aclose()


@asynccontextmanager
async def frozen_stream(sent: bytes = b"") -> AsyncIterator[_Stream]:
    """A stream to a node that has sent `sent` before. The kernel takes some data for it."""
    ours, theirs = (trio.SocketStream(trio.socket.from_stdlib_socket(end)) for end in socket.socketpair())
    async with ours, theirs:
        await theirs.send_all(sent)
        yield _Stream(ours)
