"""Byte streams between two nodes, with backpressure and half-close. Handler errors are sent to the peer."""

from types import TracebackType
from typing import Protocol

import trio

from hivemind.peer.connection import HANGUP_POLL_S, ConnectionLost
from hivemind.peer.messages import Data, Eof, Message, Refused
from runtime.bulk_transfer import Bytes, Steps
from runtime.peers.errors import PeerRefusal, PeerUnreachable


class StreamMessageTransport(Protocol):
    """The transport of a stream's messages: a TLS connection, or a pair of in-memory channels."""

    async def send(self, message: Message) -> None: ...
    async def receive(self) -> Message | None: ...
    def sending(self, data: Bytes) -> Steps[None]: ...
    def receiving(self) -> Steps[Message | None]: ...
    async def left(self) -> None: ...
    def discard_unsent_on_close(self) -> None: ...
    async def aclose(self) -> None: ...


class PeerStream:
    """A bidirectional byte stream to a peer.

    One task may send while another receives. Leaving the `async with` block closes the stream immediately.
    """

    def __init__(self, node_id: str, duplex: StreamMessageTransport, *, chunk_bytes: int) -> None:
        self.node_id = node_id
        self._duplex = duplex
        self._chunk_bytes = chunk_bytes
        self._sent_eof = False
        self._got_eof = False

    async def send(self, data: Bytes) -> None:
        """Send `data`, blocking while the peer is not reading. Raises `PeerUnreachable`."""
        if self._sent_eof:
            raise trio.ClosedResourceError("the end of this stream was already sent")
        for start in range(0, len(data), self._chunk_bytes):
            await self._send(Data(bytes(data[start : start + self._chunk_bytes])))

    def sending(self, data: Bytes) -> Steps[None]:
        """Return a generator of I/O steps that sends bulk data from a worker thread.

        No other task may use the stream meanwhile.
        """
        if self._sent_eof:
            raise trio.ClosedResourceError("the end of this stream was already sent")
        view = memoryview(data)
        for start in range(0, len(view), self._chunk_bytes):
            try:
                yield from self._duplex.sending(view[start : start + self._chunk_bytes])
            except ConnectionLost as error:
                raise self._to_unreachable_error(error) from error

    async def receive(self) -> bytes:
        """Return the next bytes, or b"" once the peer has finished sending.

        Raises:
            PeerUnreachable: the connection was lost before the end of the stream.
            PeerRefusal: the peer's handler rejected the request or failed.
        """
        if self._got_eof:
            await trio.lowlevel.checkpoint()
        while not self._got_eof:
            if data := self._extract_data(await self._receive()):
                return data
        return b""

    def receiving(self) -> Steps[bytes]:
        """Return a generator of I/O steps that receives bulk data in a worker thread.

        No other task may use the stream meanwhile.
        """
        while not self._got_eof:
            try:
                message = yield from self._duplex.receiving()
            except ConnectionLost as error:
                raise self._to_unreachable_error(error) from error
            if data := self._extract_data(message):
                return data
        return b""

    def _extract_data(self, message: Message | None) -> bytes:
        """Return a message's bytes, or b"" for an empty message or EOF. Raises `PeerUnreachable` or `PeerRefusal`."""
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
        """Half-close the stream: stop sending, but keep receiving. Idempotent. Raises `PeerUnreachable`."""
        if not self._sent_eof:
            self._sent_eof = True
            await self._send(Eof())

    async def refuse(self, refusal: PeerRefusal) -> None:
        """Stop sending, and make the peer's `receive` raise `refusal`."""
        self._sent_eof = True
        await self._send(Refused(refusal.code, refusal.message))

    async def left(self) -> None:
        """Wait until the peer has closed the stream, even if some of its data is unread. Polls every few seconds."""
        await self._duplex.left()

    def discard_unsent_on_close(self) -> None:
        """Drop unsent data on close, so that the peer notices the close at once even if it has unread data."""
        self._duplex.discard_unsent_on_close()

    async def discard_input_until_closed(self) -> None:
        """Discard all input until the other side closes."""
        while await self._receive() is not None:
            pass

    async def aclose(self) -> None:
        """Close both directions immediately."""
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
            raise self._to_unreachable_error(error) from error

    async def _receive(self) -> Message | None:
        try:
            return await self._duplex.receive()
        except ConnectionLost as error:
            raise self._to_unreachable_error(error) from error

    def _to_unreachable_error(self, error: ConnectionLost) -> PeerUnreachable:
        return PeerUnreachable(self.node_id, str(error), ambiguous=True)


class MemoryDuplex:
    """One end of a bounded in-memory connection, used for a node's streams to itself."""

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
            await trio.sleep(HANGUP_POLL_S)

    def discard_unsent_on_close(self) -> None:
        """Do nothing, because the other end sees immediately that this end is closed."""

    async def aclose(self) -> None:
        self._outgoing.close()
        self._incoming.close()
        await trio.lowlevel.checkpoint()


def memory_duplex_pair(max_messages: int = 8) -> tuple[MemoryDuplex, MemoryDuplex]:
    """Create the two ends of an in-memory connection."""
    send_a, receive_a = trio.open_memory_channel[Message](max_messages)
    send_b, receive_b = trio.open_memory_channel[Message](max_messages)
    return MemoryDuplex(send_a, receive_b), MemoryDuplex(send_b, receive_a)


async def finish_stream(stream: PeerStream, refusal: PeerRefusal | None, *, linger_s: float) -> None:
    """Finish a stream after its handler has returned: send EOF or the refusal, and wait for the peer to close.

    Closing with unread input would reset the connection, and data in flight could be lost.
    """
    try:
        if refusal is None:
            await stream.send_eof()
        else:
            await stream.refuse(refusal)
        with trio.move_on_after(linger_s):
            await stream.discard_input_until_closed()
    except PeerUnreachable:
        return
