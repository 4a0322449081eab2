"""Streams of bytes between two nodes, with backpressure and half-close. A handler's error reaches the other side."""

from __future__ import annotations

from types import TracebackType
from typing import Protocol

import trio

from hivemind.peer.connection import LEFT_LOOK_S, ConnectionLost
from hivemind.peer.messages import Data, Eof, Message, Refused
from runtime.network.bulk import Bytes, Steps
from runtime.peers.errors import PeerRefusal, PeerUnreachable


class Duplex(Protocol):
    """Carries a stream's messages: a TLS connection, or a pair of channels in memory."""

    async def send(self, message: Message) -> None: ...
    async def receive(self) -> Message | None: ...
    def sending(self, data: Bytes) -> Steps[None]: ...
    def receiving(self) -> Steps[Message | None]: ...
    async def left(self) -> None: ...
    def discard_unsent(self) -> None: ...
    async def aclose(self) -> None: ...


class PeerStream:
    """A stream of bytes in both directions. One task may send while another receives. Leaving `async with` closes it
    at once."""

    def __init__(self, node_id: str, duplex: Duplex, *, chunk_bytes: int) -> None:
        self.node_id = node_id
        self._duplex = duplex
        self._chunk_bytes = chunk_bytes
        self._sent_eof = False
        self._got_eof = False

    async def send(self, data: Bytes) -> None:
        """Send `data`. Waits while the other side does not read. Raises PeerUnreachable."""
        if self._sent_eof:
            raise trio.ClosedResourceError("the end of this stream was already sent")
        for start in range(0, len(data), self._chunk_bytes):
            await self._send(Data(bytes(data[start : start + self._chunk_bytes])))

    def sending(self, data: Bytes) -> Steps[None]:
        """As `send`, for bulk data in a thread. Meanwhile, no other task may use this stream."""
        if self._sent_eof:
            raise trio.ClosedResourceError("the end of this stream was already sent")
        view = memoryview(data)
        for start in range(0, len(view), self._chunk_bytes):
            try:
                yield from self._duplex.sending(view[start : start + self._chunk_bytes])
            except ConnectionLost as error:
                raise self._unreachable(error) from error

    async def receive(self) -> bytes:
        """The next bytes; b"" once the other side has ended its direction.

        Raises:
            PeerUnreachable: the connection was lost before the end of the stream.
            PeerRefusal: the other side's handler refused or failed.
        """
        if self._got_eof:
            await trio.lowlevel.checkpoint()
        while not self._got_eof:
            if data := self._data_of(await self._receive()):
                return data
        return b""

    def receiving(self) -> Steps[bytes]:
        """As `receive`, for bulk data in a thread. Meanwhile, no other task may use this stream."""
        while not self._got_eof:
            try:
                message = yield from self._duplex.receiving()
            except ConnectionLost as error:
                raise self._unreachable(error) from error
            if data := self._data_of(message):
                return data
        return b""

    def _data_of(self, message: Message | None) -> bytes:
        """The bytes of a message; b"" if it is empty or the last one. Raises PeerUnreachable, PeerRefusal."""
        match message:
            case Data(data):
                return data
            case Eof():
                self._got_eof = True
                return b""
            case Refused(code, text):
                raise PeerRefusal(code, text)
            case None:
                raise PeerUnreachable(self.node_id, "the stream was closed before its end", ambiguous=True)
            case other:
                raise PeerUnreachable(self.node_id, f"a {type(other).__name__} arrived in a stream")

    async def send_eof(self) -> None:
        """End this side's direction; receiving continues. Does nothing the second time. Raises PeerUnreachable."""
        if not self._sent_eof:
            self._sent_eof = True
            await self._send(Eof())

    async def refuse(self, refusal: PeerRefusal) -> None:
        """End this side's direction with an error, which the other side's `receive` raises."""
        self._sent_eof = True
        await self._send(Refused(refusal.code, refusal.message))

    async def left(self) -> None:
        """Returns some seconds after the other side has closed the stream, also while input from it is unread."""
        await self._duplex.left()

    def discard_unsent(self) -> None:
        """When this stream is closed, the other side shall notice it at once, although it has data to read."""
        self._duplex.discard_unsent()

    async def drain(self) -> None:
        """Discard all input until the other side closes."""
        while await self._receive() is not None:
            pass

    async def aclose(self) -> None:
        """Close both directions at once."""
        await self._duplex.aclose()

    async def __aenter__(self) -> PeerStream:
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.aclose()

    async def _send(self, message: Message) -> None:
        try:
            await self._duplex.send(message)
        except ConnectionLost as error:
            raise self._unreachable(error) from error

    async def _receive(self) -> Message | None:
        try:
            return await self._duplex.receive()
        except ConnectionLost as error:
            raise self._unreachable(error) from error

    def _unreachable(self, error: ConnectionLost) -> PeerUnreachable:
        return PeerUnreachable(self.node_id, str(error), ambiguous=True)


class MemoryDuplex:
    """One end of a bounded connection in memory, for a node's streams to itself."""

    def __init__(self, outgoing: trio.MemorySendChannel[Message], incoming: trio.MemoryReceiveChannel[Message]) -> None:
        self._outgoing = outgoing
        self._incoming = incoming

    async def send(self, message: Message) -> None:
        try:
            await self._outgoing.send(message)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise ConnectionLost("the stream was closed") from error

    def sending(self, data: Bytes) -> Steps[None]:
        yield from ()
        trio.from_thread.run(self.send, Data(bytes(data)))

    def receiving(self) -> Steps[Message | None]:
        yield from ()
        return trio.from_thread.run(self.receive)

    async def receive(self) -> Message | None:
        try:
            return await self._incoming.receive()
        except trio.EndOfChannel:
            return None
        except trio.ClosedResourceError as error:
            raise ConnectionLost("the stream was closed") from error

    async def left(self) -> None:
        while self._incoming.statistics().open_send_channels:  # noqa: ASYNC110 (channels have no event for it)
            await trio.sleep(LEFT_LOOK_S)

    def discard_unsent(self) -> None:
        """Nothing to do: the other end sees at once that this one is closed."""

    async def aclose(self) -> None:
        self._outgoing.close()
        self._incoming.close()
        await trio.lowlevel.checkpoint()


def memory_duplex_pair(max_messages: int = 8) -> tuple[MemoryDuplex, MemoryDuplex]:
    """The two ends of a connection in memory."""
    send_a, receive_a = trio.open_memory_channel[Message](max_messages)
    send_b, receive_b = trio.open_memory_channel[Message](max_messages)
    return MemoryDuplex(send_a, receive_b), MemoryDuplex(send_b, receive_a)


async def serve_to_end(stream: PeerStream, refusal: PeerRefusal | None, *, linger_s: float) -> None:
    """After a handler has returned: send the end or the refusal, and wait for the other side to close.

    Closing with unread input would reset the connection, and data on its way could be lost.
    """
    try:
        if refusal is None:
            await stream.send_eof()
        else:
            await stream.refuse(refusal)
        with trio.move_on_after(linger_s):
            await stream.drain()
    except PeerUnreachable:
        return
