"""Run commands in containers on other nodes and connect to their ports, over the peer channel.

Both appear to the caller as an `ExecStream`. The client sends `_InputFrame` frames. The container's node sends
`Response` frames: first an empty frame or an error, and then `_OutputFrame` frames, the last of which has the exit
code.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

import msgspec
import trio
from msgspec import Struct, field

from runtime.container_access import ExecStream, GatewayError, LogStreamName
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader, send_frame
from runtime.peers.responses import GATEWAY_ERRORS, Response
from runtime.peers.rpc import NodeRpc, StreamingService

type _Command = AbstractAsyncContextManager[ExecStream]


class ExecRequest(Struct, frozen=True, kw_only=True):
    """A request to run a command in a container. With `tty`, it gets a terminal and all its output is stdout.

    `user` and `workdir` default to the container's. Nodes with older versions ignore them.
    """

    task_id: str
    command: list[str]
    tty: bool = False
    env: dict[str, str] = field(default_factory=dict)
    user: str = ""
    workdir: str = ""


class PortRequest(Struct, frozen=True, kw_only=True):
    """A request for a TCP connection to a port of the container."""

    task_id: str
    port: int


class _InputFrame(Struct, frozen=True, omit_defaults=True):
    """An input frame with exactly one of: stdin data, end of stdin, or a new terminal size as (columns, rows)."""

    data: bytes = b""
    eof: bool = False
    size: tuple[int, int] | None = None


class _OutputFrame(Struct, frozen=True, omit_defaults=True):
    """A chunk of output, or the end with the exit code."""

    stream: LogStreamName = "stdout"
    data: bytes = b""
    ended: bool = False
    exit_code: int | None = None


class RemoteExec:
    """The `ExecStream` of a container on another node. Its methods raise GatewayError."""

    def __init__(self, node_id: str, stream: PeerStream) -> None:
        self._node_id = node_id
        self._stream = stream
        self._frames = FrameReader(stream)
        self._exit_code: int | None = None

    async def wait_until_started(self) -> None:
        """Return once the command has started."""
        await GATEWAY_ERRORS.require_response(self._frames, self._node_id)

    async def send(self, data: bytes) -> None:
        await self._send_input(_InputFrame(data=data))

    async def send_eof(self) -> None:
        await self._send_input(_InputFrame(eof=True))

    async def resize(self, *, columns: int, rows: int) -> None:
        await self._send_input(_InputFrame(size=(columns, rows)))

    async def receive(self) -> tuple[LogStreamName, bytes]:
        while True:
            response = await GATEWAY_ERRORS.read(self._frames, self._node_id)
            if response is None:
                return "stdout", b""
            output = msgspec.convert(response.value, _OutputFrame)
            if output.ended:
                self._exit_code = output.exit_code
                return "stdout", b""
            if output.data:
                return output.stream, output.data

    async def exit_code(self) -> int | None:
        return self._exit_code

    async def _send_input(self, message: _InputFrame) -> None:
        with GATEWAY_ERRORS.translate_peer_errors(self._node_id):
            await send_frame(self._stream, message)


def _declare[Q](name: str, request_type: type[Q], *, discards_input: bool) -> StreamingService[[Q], _Command]:
    """Define a peer service that opens an `ExecStream`.

    Leaving the client's context also closes the stream on the container's node. With `discards_input`, it also drops
    any unsent input, because a command may never read it.
    """

    @asynccontextmanager
    async def connect(nodes: NodeRpc, node_id: str, request: Q) -> AsyncIterator[ExecStream]:
        with GATEWAY_ERRORS.translate_peer_errors(node_id, decodes=False):
            async with nodes.open_stream(node_id, name, request) as stream:
                remote = RemoteExec(node_id, stream)
                await remote.wait_until_started()
                try:
                    yield remote
                finally:
                    if discards_input:
                        stream.discard_unsent_on_close()

    async def respond(handler: Callable[[Q], _Command], peer: str, body: Any, stream: PeerStream) -> None:
        with suppress(PeerError):
            try:
                await _start_and_relay(handler(GATEWAY_ERRORS.decode_request(body, request_type)), stream)
            except GatewayError as error:
                await send_frame(stream, GATEWAY_ERRORS.encode_error(error))

    return StreamingService(name, connect, respond)


EXEC = _declare("container.exec", ExecRequest, discards_input=True)
PORT = _declare("container.port", PortRequest, discards_input=False)


async def _start_and_relay(opening: _Command, stream: PeerStream) -> None:
    """Start the command, and relay its input and output until it ends or the client disconnects.

    The start can wait for a freeze. The input is already read during that wait, so that a disconnect cancels the start.
    """
    failure: Exception | None = None
    started: list[ExecStream] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_receive_input, started, stream, nursery.cancel_scope)
        nursery.start_soon(_cancel_on_disconnect, stream, nursery.cancel_scope)
        try:
            async with opening as command:
                started.append(command)
                try:
                    await send_frame(stream, Response())
                    await _send_output(command, stream)
                finally:
                    started.clear()
        except Exception as error:
            if not isinstance(error, (GatewayError, PeerError)):
                raise
            failure = error
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


async def _receive_input(started: list[ExecStream], stream: PeerStream, scope: trio.CancelScope) -> None:
    """Pass the input to the command, which is in `started` while it is open. Clients send none before the start."""
    frames = FrameReader(stream)
    with suppress(FrameError, msgspec.MsgspecError, PeerError):
        while (data := await frames.next()) is not None:
            message = msgspec.msgpack.decode(data, type=_InputFrame)
            # A command that has exited or closed its stdin accepts no input, but its output still matters.
            with suppress(GatewayError, OSError, trio.BrokenResourceError, trio.ClosedResourceError):
                if started:
                    await _apply_input(started[0], message)
    # The client has closed the connection.
    scope.cancel()


async def _cancel_on_disconnect(stream: PeerStream, scope: trio.CancelScope) -> None:
    """Cancel `scope` when the client disconnects.

    A disconnect is normally noticed as the end of the input stream. If the command does not read its input, that end is
    never reached.
    """
    await stream.left()
    scope.cancel()


async def _send_output(command: ExecStream, stream: PeerStream) -> None:
    while True:
        name, data = await command.receive()
        if not data:
            break
        await send_frame(stream, Response(value=_OutputFrame(name, data)))
    await send_frame(stream, Response(value=_OutputFrame(ended=True, exit_code=await command.exit_code())))
    await stream.send_eof()


async def _apply_input(command: ExecStream, message: _InputFrame) -> None:
    if message.size is not None:
        await command.resize(columns=message.size[0], rows=message.size[1])
    elif message.eof:
        await command.send_eof()
    elif message.data:
        await command.send(message.data)
