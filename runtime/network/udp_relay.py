"""Relay UDP datagrams to a backend: over a socket on this node, or framed in a peer stream to another node."""

import struct
from typing import Protocol

import trio

from runtime.network.stream_relay import ByteStream

DATAGRAM_BYTES = 65_535
_LENGTH = struct.Struct("!H")


class DatagramFlow(Protocol):
    """A bidirectional flow of datagrams; `receive` returns None at its end."""

    async def send(self, data: bytes) -> None: ...
    async def receive(self) -> bytes | None: ...


class SocketDatagrams:
    """A connected UDP socket. A refused datagram is dropped, as on any network."""

    def __init__(self, socket: trio.socket.SocketType) -> None:
        self._socket = socket

    async def send(self, data: bytes) -> None:
        try:
            await self._socket.send(data)
        except ConnectionRefusedError:
            return

    async def receive(self) -> bytes | None:
        while True:
            try:
                return bytes(await self._socket.recv(DATAGRAM_BYTES))
            except ConnectionRefusedError:
                # ICMP "port unreachable" for an earlier datagram. The backend may be listening by now.
                continue


class StreamDatagrams:
    """Datagrams in a byte stream, each prefixed with its length (2 bytes, big endian)."""

    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream
        self._buffer = bytearray()

    async def send(self, data: bytes) -> None:
        await self._stream.send(_LENGTH.pack(len(data)) + data)

    async def receive(self) -> bytes | None:
        while True:
            if len(self._buffer) >= _LENGTH.size:
                (length,) = _LENGTH.unpack_from(self._buffer)
                end = _LENGTH.size + length
                if len(self._buffer) >= end:
                    data = bytes(self._buffer[_LENGTH.size : end])
                    del self._buffer[:end]
                    return data
            chunk = await self._stream.receive()
            if not chunk:
                return None
            self._buffer += chunk


async def exchange(
    left: DatagramFlow, right: DatagramFlow, *, broken: tuple[type[Exception], ...], idle_s: float
) -> None:
    """Relay datagrams in both directions until one side ends, raises an error in `broken`, or idles for `idle_s`."""
    async with trio.open_nursery() as nursery:
        scope = nursery.cancel_scope
        scope.deadline = trio.current_time() + idle_s

        async def copy(source: DatagramFlow, target: DatagramFlow) -> None:
            try:
                while (data := await source.receive()) is not None:
                    await target.send(data)
                    scope.deadline = trio.current_time() + idle_s
            except broken:
                pass
            scope.cancel()

        nursery.start_soon(copy, left, right)
        nursery.start_soon(copy, right, left)
