"""Sends and receives peer protocol messages over one TLS connection."""

import select
import socket
import struct
from collections import deque

import trio

from hivemind.peer.frames import FrameDecoder, FrameError
from hivemind.peer.messages import Message, decode_payload, encode_frame, make_data_frame_header
from hivemind.peer.metrics import Counters
from hivemind.peer.tls_handshake import TlsRefused, convert_tls_error
from hivemind.peer.tls_stream import TlsStream
from runtime.bulk_transfer import Bytes, Steps

HANGUP_POLL_S = 3.0


class ConnectionLost(Exception):
    """The connection broke, or the peer sent an invalid frame. The message says which."""

    def __init__(self, reason: str, *, untrusted: bool = False) -> None:
        super().__init__(reason)
        self.untrusted = untrusted


class Connection:
    """A connection that carries messages. One task may send while another receives."""

    def __init__(self, stream: TlsStream, *, max_frame_bytes: int, counters: Counters) -> None:
        self.stream = stream
        self._counters = counters
        self._decoder = FrameDecoder(max_frame_bytes)
        self._received: deque[memoryview] = deque()

    def set_max_frame_bytes(self, max_frame_bytes: int) -> None:
        """Set the maximum frame size for both directions. The limit is increased once the peer is authenticated."""
        self._decoder.max_frame_bytes = max_frame_bytes

    def peer_certificate_der(self) -> bytes | None:
        """Return the peer's certificate. It was verified against the cluster's CA, unless this node is joining."""
        return self.stream.peer_certificate_der()

    def encode(self, message: Message) -> bytes:
        """Encode the message as a frame. Raises `FrameTooLarge`, or TypeError if msgpack cannot encode the body."""
        self._counters.frames_out += 1
        return encode_frame(message, self._decoder.max_frame_bytes)

    async def send(self, message: Message) -> None:
        """Encode and send a message. Raises `ConnectionLost`."""
        await self.send_bytes(self.encode(message))

    async def send_bytes(self, frames: bytes) -> None:
        """Send encoded frames. Raises ConnectionLost."""
        try:
            await self.stream.send_all(frames)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise _to_connection_lost(error) from error
        self._counters.bytes_out += len(frames)

    def sending(self, data: Bytes) -> Steps[None]:
        """Return a generator of I/O steps that sends a `Data` message from a worker thread. Raises `ConnectionLost`.

        No other task may use this connection in the meantime.
        """
        head = make_data_frame_header(len(data))
        try:
            yield from self.stream.sending(data, head)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise _to_connection_lost(error) from error
        self._counters.frames_out += 1
        self._counters.bytes_out += len(head) + len(data)

    def send_now(self, frame: bytes) -> bool:
        """Send an encoded frame without waiting. If earlier data is still unsent, do nothing and return False.

        Part of the frame may remain unsent: see `has_unsent`. Raises `ConnectionLost`.
        """
        try:
            sent = self.stream.try_send_without_waiting(frame)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise _to_connection_lost(error) from error
        self._counters.bytes_out += len(frame) if sent else 0
        return sent

    @property
    def has_unsent(self) -> bool:
        """Whether buffered data is waiting for the next `send_bytes`, which can be called with b"" to flush it."""
        return self.stream.has_unsent

    async def receive(self) -> Message | None:
        """Return the next message, or None at the end of the stream. Raises `ConnectionLost`, also for invalid data."""
        while not self._received:
            batch = await self._receive_payloads()
            if batch is None:
                return None
            self._received.extend(batch)
        return self._decode(self._received.popleft())

    def receiving(self) -> Steps[Message | None]:
        """Return a generator of I/O steps that receives a message in a worker thread.

        The result is None at the end of the stream.

        No other task may use this connection in the meantime.
        """
        while not self._received:
            try:
                data = yield from self.stream.receiving(self._decoder.missing_bytes)
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                raise _to_connection_lost(error) from error
            payloads = self._split_payloads(data)
            if payloads is None:
                return None
            self._received.extend(payloads)
        return self._decode(self._received.popleft())

    async def left(self) -> None:
        """Wait until the peer has closed the connection, even if some of its data is unread.

        Polls every few seconds.
        """
        poll = select.poll()
        poll.register(self.stream.transport_stream.socket, select.POLLRDHUP)
        while not poll.poll(0):  # noqa: ASYNC110 (trio waits only for data, of which there is some)
            await trio.sleep(HANGUP_POLL_S)

    async def receive_batch(self) -> list[Message] | None:
        """Read once, and return the completed messages, or None at the end of the stream. Raises `ConnectionLost`.

        The list is empty if only part of a message arrived, which still shows that the peer is alive.
        """
        payloads = list(self._received) or await self._receive_payloads()
        self._received.clear()
        return None if payloads is None else [self._decode(payload) for payload in payloads]

    async def _receive_payloads(self) -> list[memoryview] | None:
        try:
            data = await self.stream.receive_some(self._decoder.missing_bytes)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise _to_connection_lost(error) from error
        return self._split_payloads(data)

    def _split_payloads(self, data: bytes) -> list[memoryview] | None:
        """Feed `data` to the frame decoder, and return the completed payloads, or None at the end of the stream."""
        if not data:
            if self._decoder.buffered_bytes:
                raise ConnectionLost("the connection was closed in the middle of a frame")
            return None
        self._counters.bytes_in += len(data)
        try:
            return self._decoder.feed(data)
        except FrameError as error:
            raise ConnectionLost(f"it sent invalid data: {error}") from error

    def _decode(self, payload: memoryview) -> Message:
        self._counters.frames_in += 1
        try:
            return decode_payload(payload)
        except FrameError as error:
            raise ConnectionLost(f"it sent invalid data: {error}") from error

    def discard_unsent_on_close(self) -> None:
        """Make `aclose` reset the connection instead of sending the data that the peer has not read yet."""
        self.stream.transport_stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async def aclose(self) -> None:
        """Close the connection without a TLS shutdown.

        The kernel still sends its buffered data, and streams signal their end with a message of their own.
        """
        await trio.aclose_forcefully(self.stream)


def _to_connection_lost(error: Exception) -> ConnectionLost:
    reason = convert_tls_error(error)
    return ConnectionLost(str(reason), untrusted=isinstance(reason, TlsRefused))
