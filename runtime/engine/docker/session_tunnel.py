"""Open the connection of a BuildKit session, in the way that the engine supports.

Docker 29.2 deprecates `POST /session`, and instead serves BuildKit's gRPC API on its socket, over HTTP/2. There, a
session is one long call of `Control.Session`, whose messages carry the bytes of the session's own HTTP/2 connection.
This call is tried first. The engine's version cannot decide, because a proxy in front of it may speak only HTTP/1.1.

Sources: Docker, daemon/command/httphandler.go; BuildKit, control/control.go and session/grpchijack; gRPC, "gRPC over
HTTP2".
"""

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from urllib.parse import unquote

import anyio
from h2.connection import H2Connection
from h2.events import ConnectionTerminated, DataReceived, Event, ResponseReceived, StreamReset, TrailersReceived
from h2.exceptions import ProtocolError

from runtime.engine.docker.grpc_server import frame_message, take_messages
from runtime.engine.docker.protobuf import MessageInvalid, decode_fields, encode_message, get_bytes_field
from runtime.engine.docker_api import Docker, DockerConnectionError, DockerError
from runtime.engine.docker_api.network_stream import BrokenConnection, NetworkStream

_METHOD = "/moby.buildkit.v1.Control/Session"
_STREAM_ID = 1
_OPEN_TIMEOUT_S = 30.0
"""BuildKit responds at once, but a proxy that buffers requests never passes the call on."""
_READ_BYTES = 65536
_MESSAGE_BYTES = 256 << 10


class SessionRefused(Exception):
    """The engine, or a proxy in front of it, accepts no session. The message gives the reason for each way."""


class SessionTunnel:
    """A byte stream inside a call of `Control.Session`, for use by one task. Methods raise BrokenConnection."""

    def __init__(self, stream: NetworkStream) -> None:
        self._stream = stream
        self._http = H2Connection()
        self._framed = bytearray()
        self._received = bytearray()

    async def start(self, headers: Sequence[tuple[str, str]]) -> None:
        """Start the call, and wait for BuildKit's first bytes, which prove that it has accepted the session."""
        self._http.initiate_connection()
        self._http.send_headers(_STREAM_ID, [*headers, ("content-type", "application/grpc"), ("te", "trailers")])
        await self._stream.write(self._http.data_to_send())
        with anyio.move_on_after(_OPEN_TIMEOUT_S):
            first = await self._stream.read(_READ_BYTES)
            # h2 would take a status line for the start of a long frame, and wait for the rest.
            if first.startswith(b"HTTP/"):
                raise BrokenConnection("only HTTP/1.1 is supported")
            self._stream.unread(first)
            while not self._received:
                await self._receive()
            return
        raise BrokenConnection(f"no response within {_OPEN_TIMEOUT_S:g} s")

    @property
    def is_readable(self) -> bool:
        """Whether `read` returns at once."""
        return bool(self._received)

    async def read(self, max_bytes: int) -> bytes:
        """Return between one and `max_bytes` bytes. The end of the call raises BrokenConnection."""
        while not self._received:
            await self._receive()
        data = bytes(self._received[:max_bytes])
        del self._received[:max_bytes]
        return data

    async def write(self, data: bytes) -> None:
        """Send `data`, and collect what has arrived meanwhile for `is_readable`."""
        for start in range(0, len(data), _MESSAGE_BYTES):
            unsent = memoryview(frame_message(encode_message({1: data[start : start + _MESSAGE_BYTES]})))
            while unsent := self._queue_within_window(unsent):
                await self._stream.write(self._http.data_to_send())
                await self._receive()
            await self._stream.write(self._http.data_to_send())
        while self._stream.is_readable:
            await self._receive()

    def _queue_within_window(self, data: memoryview) -> memoryview:
        """Queue as much of `data` as flow control allows, and return the rest."""
        http = self._http
        while (size := min(len(data), http.local_flow_control_window(_STREAM_ID), http.max_outbound_frame_size)) > 0:
            http.send_data(_STREAM_ID, bytes(data[:size]))
            data = data[size:]
        return data

    async def _receive(self) -> None:
        if not (data := await self._stream.read(_READ_BYTES)):
            raise BrokenConnection("the engine closed the connection")
        try:
            for event in self._http.receive_data(data):
                self._handle_event(event)
        except (ProtocolError, MessageInvalid) as error:
            raise BrokenConnection(f"invalid response: {error}") from error
        await self._stream.write(self._http.data_to_send())

    def _handle_event(self, event: Event) -> None:
        if isinstance(event, DataReceived):
            # The flow control of the session's own connection limits what can accumulate here.
            self._http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            self._framed += event.data
            for message in take_messages(self._framed):
                self._received += get_bytes_field(dict(decode_fields(message)), 1)
        elif isinstance(event, ResponseReceived | TrailersReceived):
            _require_open_call({name: value.decode(errors="replace") for name, value in event.headers})
        elif isinstance(event, StreamReset | ConnectionTerminated):
            raise BrokenConnection("the engine ended the call")


def _require_open_call(headers: Mapping[bytes, str]) -> None:
    """Raise BrokenConnection if these response headers or trailers refuse or end a gRPC call."""
    if (status := headers.get(b":status", "200")) != "200":
        raise BrokenConnection(f"status {status}")
    if (code := headers.get(b"grpc-status")) is not None:
        raise BrokenConnection(unquote(headers.get(b"grpc-message", "")) or f"the call ended with gRPC status {code}")


async def open_session_stream(
    docker: Docker, cleanup: AsyncExitStack, session_id: str, *, method: str, shared_key: str
) -> NetworkStream | SessionTunnel:
    """Open the connection on which BuildKit calls back to its client during a build. `cleanup` closes it.

    BuildKit fetches files only through the gRPC `method` announced here, into the copy of the context that it keeps for
    `shared_key`. Raises SessionRefused and DockerConnectionError.
    """
    exposed = {"uuid": session_id, "grpc-method": method, "sharedkey": shared_key}
    headers = {f"x-docker-expose-session-{name}": value for name, value in exposed.items()}
    try:
        async with AsyncExitStack() as attempt:
            stream, request = await docker.images.connect_for_grpc(_METHOD)
            attempt.push_async_callback(stream.aclose)
            tunnel = SessionTunnel(stream)
            await tunnel.start([*request, *headers.items()])
            cleanup.push_async_exit(attempt.pop_all())
            return tunnel
    except BrokenConnection as error:
        grpc_refusal = str(error)
    try:
        response, stream = await docker.images.open_session(headers)
    except DockerConnectionError:
        raise
    except DockerError as error:
        raise SessionRefused(f"gRPC over HTTP/2: {grpc_refusal}; POST /session: {error.message}") from error
    cleanup.push_async_callback(response.aclose)
    return stream
