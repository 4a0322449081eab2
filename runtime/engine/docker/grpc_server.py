"""A minimal sans-I/O gRPC server for one connection, used to serve BuildKit sessions.

Source: gRPC, "gRPC over HTTP2".
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from urllib.parse import quote

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, Event, RequestReceived, StreamEnded, StreamReset
from h2.exceptions import StreamClosedError, StreamIDTooLowError
from msgspec import Struct

OK, UNKNOWN, NOT_FOUND, PERMISSION_DENIED, UNIMPLEMENTED = 0, 2, 5, 7, 12
_HEAD = ((":status", "200"), ("content-type", "application/grpc"))
_PREFIX_BYTES = 5
_BATCH_BYTES = 1 << 20


class Status(Struct, frozen=True):
    """The gRPC status that ends a call."""

    code: int
    message: str = ""


Replies = Iterable[bytes | Status]
"""A handler's reply messages. They are consumed lazily, only as fast as the client accepts them."""
Metadata = Sequence[tuple[bytes, bytes]]


class CallHandler(Struct, frozen=True):
    """Serves one call: `first` is sent at once, and `on_message` replies to each message of the client."""

    first: Replies = ()
    on_message: Callable[[bytes], Replies] = lambda message: ()


def frame_message(message: bytes) -> bytes:
    """Prefix an uncompressed gRPC message with its length."""
    return b"\0" + len(message).to_bytes(4) + message


def take_messages(received: bytearray) -> Iterator[bytes]:
    """Remove the complete gRPC messages from the start of `received`, and yield them."""
    while len(received) >= (end := _PREFIX_BYTES + int.from_bytes(received[1:_PREFIX_BYTES])):
        message = bytes(received[_PREFIX_BYTES:end])
        del received[:end]
        yield message


class _Call(Struct):
    handler: CallHandler
    queued: deque[Iterator[bytes | Status]]
    received: bytearray
    unsent: bytearray
    status: Status | None = None
    has_headers: bool = False

    def fill_send_buffer(self, wanted_bytes: int) -> None:
        while self.queued and self.status is None and len(self.unsent) < wanted_bytes:
            reply = next(self.queued[0], None)
            if reply is None:
                self.queued.popleft()
            elif isinstance(reply, Status):
                self.status = reply
            else:
                self.unsent += frame_message(reply)

    def receive(self, data: bytes) -> None:
        self.received += data
        for message in take_messages(self.received):
            self.queued.append(iter(self.handler.on_message(message)))


class GrpcServer:
    """The server side of one gRPC connection.

    `accept` is called with the method and metadata of each call, and returns its `CallHandler`.
    """

    def __init__(self, accept: Callable[[bytes, Metadata], CallHandler]) -> None:
        self._accept = accept
        self._calls: dict[int, _Call] = {}
        # Metadata holds paths, which may end with a space.
        self._http = H2Connection(H2Configuration(client_side=False, validate_inbound_headers=False))
        self._http.initiate_connection()

    def handle(self, data: bytes) -> bytes:
        """Process bytes from the client, and return the bytes to send back.

        As long as the result is not empty, another call may return more even without new input. Raises h2's
        ProtocolError, and any errors of the handlers.
        """
        for event in self._http.receive_data(data):
            self._handle_http2_event(event)
        # The newest first, so that a long transfer leaves some of the connection's window to health checks.
        for number, call in reversed(list(self._calls.items())):
            # The client may have cancelled the call already.
            with suppress(StreamClosedError, StreamIDTooLowError):
                if self._send_pending_output(number, call):
                    continue
            del self._calls[number]
        return self._http.data_to_send()

    def _handle_http2_event(self, event: Event) -> None:
        if isinstance(event, RequestReceived):
            handler = self._accept(dict(event.headers).get(b":path", b""), event.headers)
            self._calls[event.stream_id] = _Call(handler, deque([iter(handler.first)]), bytearray(), bytearray())
        elif isinstance(event, DataReceived):
            self._http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            if event.stream_id in self._calls:
                self._calls[event.stream_id].receive(event.data)
        elif isinstance(event, StreamEnded) and event.stream_id in self._calls:
            self._calls[event.stream_id].queued.append(iter([Status(OK)]))
        elif isinstance(event, StreamReset):
            self._calls.pop(event.stream_id, None)

    def _send_pending_output(self, number: int, call: _Call) -> bool:
        """Send as much of a call's output as flow control allows. Returns whether the call continues."""
        room = min(self._http.local_flow_control_window(number), _BATCH_BYTES)
        call.fill_send_buffer(max(room, 1))
        if call.unsent and not call.has_headers:
            self._http.send_headers(number, _HEAD)
            call.has_headers = True
        while (size := min(room, len(call.unsent), self._http.max_outbound_frame_size)) > 0:
            self._http.send_data(number, bytes(call.unsent[:size]))
            del call.unsent[:size]
            room -= size
        if call.unsent or call.status is None:
            return True
        trailers = [("grpc-status", str(call.status.code)), ("grpc-message", quote(call.status.message, " ,:/"))]
        self._http.send_headers(number, trailers if call.has_headers else [*_HEAD, *trailers], end_stream=True)
        return False
