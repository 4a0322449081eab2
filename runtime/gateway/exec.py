"""Runs commands in containers of other nodes, and connects to their ports, as an `ExecStream` over the peer channel.

The client sends frames of `_Input`. The container's node sends frames of `Response`: first an empty one or an error,
and then `_Output`, the last of which has the exit code.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, Protocol

import msgspec
import trio
from msgspec import Struct, field

from consensus.model.container_access import ExecStream, GatewayError, LogStreamName
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError, FrameReader, send_frame
from runtime.peers.nodes import Nodes
from runtime.peers.responses import GATEWAY_ERRORS, Response

EXEC_SERVICE = "container.exec"
PORT_SERVICE = "container.port"


class ExecRequest(Struct, frozen=True, kw_only=True):
    """A command to run. With `tty`, it has a terminal, and all its output is stdout.

    Older nodes ignore `user` and `workdir`, which are by default those of the container.
    """

    task_id: str
    command: list[str]
    tty: bool = False
    env: dict[str, str] = field(default_factory=dict)
    user: str = ""
    workdir: str = ""


class PortRequest(Struct, frozen=True, kw_only=True):
    """A TCP connection to a port of the container."""

    task_id: str
    port: int


class _Input(Struct, frozen=True, omit_defaults=True):
    """Exactly one of: data for stdin, the end of stdin, and the terminal's new size as (columns, rows)."""

    data: bytes = b""
    eof: bool = False
    size: tuple[int, int] | None = None


class _Output(Struct, frozen=True, omit_defaults=True):
    """A chunk of output, or the end with the exit code."""

    stream: LogStreamName = "stdout"
    data: bytes = b""
    ended: bool = False
    exit_code: int | None = None


class LocalExec(Protocol):
    """This node's containers. Entering the context, and the stream's methods, raise GatewayError."""

    def exec_stream(self, request: ExecRequest) -> AbstractAsyncContextManager[ExecStream]: ...
    def port_stream(self, request: PortRequest) -> AbstractAsyncContextManager[ExecStream]: ...


class RemoteExec:
    """The `ExecStream` of a container on another node. Its methods raise GatewayError."""

    def __init__(self, node_id: str, stream: PeerStream) -> None:
        self._node_id = node_id
        self._stream = stream
        self._frames = FrameReader(stream)
        self._exit_code: int | None = None

    async def begin(self) -> None:
        """Return once the command has started."""
        await GATEWAY_ERRORS.require(self._frames, self._node_id)

    async def send(self, data: bytes) -> None:
        await self._send_input(_Input(data=data))

    async def send_eof(self) -> None:
        await self._send_input(_Input(eof=True))

    async def resize(self, *, columns: int, rows: int) -> None:
        await self._send_input(_Input(size=(columns, rows)))

    async def receive(self) -> tuple[LogStreamName, bytes]:
        while True:
            response = await GATEWAY_ERRORS.read(self._frames, self._node_id)
            if response is None:
                return "stdout", b""
            output = msgspec.convert(response.value, _Output)
            if output.ended:
                self._exit_code = output.exit_code
                return "stdout", b""
            if output.data:
                return output.stream, output.data

    async def exit_code(self) -> int | None:
        return self._exit_code

    async def _send_input(self, message: _Input) -> None:
        with GATEWAY_ERRORS.translate(self._node_id):
            await send_frame(self._stream, message)


@asynccontextmanager
async def exec_elsewhere(nodes: Nodes, node_id: str, request: ExecRequest | PortRequest) -> AsyncIterator[RemoteExec]:
    """Run a command, or connect to a port, on another node. Leaving the context also closes its streams there."""
    service = EXEC_SERVICE if isinstance(request, ExecRequest) else PORT_SERVICE
    with GATEWAY_ERRORS.translate(node_id, decodes=False):
        async with nodes.open_stream(node_id, service, request) as stream:
            remote = RemoteExec(node_id, stream)
            await remote.begin()
            try:
                yield remote
            finally:
                if service == EXEC_SERVICE:
                    # The command may never read the rest of its input.
                    stream.discard_unsent()


class ExecServer:
    """Runs commands and connects to ports for other nodes' gateways."""

    def __init__(self, local: LocalExec) -> None:
        self._local = local

    async def serve(self, peer: str, body: Any, stream: PeerStream) -> None:
        await self._serve(lambda: self._local.exec_stream(msgspec.convert(body, ExecRequest)), stream)

    async def serve_port(self, peer: str, body: Any, stream: PeerStream) -> None:
        await self._serve(lambda: self._local.port_stream(msgspec.convert(body, PortRequest)), stream)

    async def _serve(self, opened: Callable[[], AbstractAsyncContextManager[ExecStream]], stream: PeerStream) -> None:
        with suppress(PeerError):
            try:
                async with opened() as command:
                    await send_frame(stream, Response())
                    await self._relay(command, stream)
            except msgspec.ValidationError as error:
                await send_frame(stream, GATEWAY_ERRORS.encode(GatewayError(f"invalid request: {error}")))
            except GatewayError as error:
                await send_frame(stream, GATEWAY_ERRORS.encode(error))

    async def _relay(self, command: ExecStream, stream: PeerStream) -> None:
        failure: Exception | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._receive_input, command, stream, nursery.cancel_scope)
            nursery.start_soon(_end_with_client, stream, nursery.cancel_scope)
            try:
                await _send_output(command, stream)
            except Exception as error:
                if not isinstance(error, (GatewayError, PeerError)):
                    raise
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _receive_input(self, command: ExecStream, stream: PeerStream, scope: trio.CancelScope) -> None:
        frames = FrameReader(stream)
        with suppress(FrameError, msgspec.MsgspecError, PeerError):
            while (data := await frames.next()) is not None:
                message = msgspec.msgpack.decode(data, type=_Input)
                # A command that has exited or closed its stdin accepts no input, but its output still matters.
                with suppress(GatewayError, OSError, trio.BrokenResourceError, trio.ClosedResourceError):
                    await _apply_input(command, message)
        # The client has closed the connection.
        scope.cancel()


async def _end_with_client(stream: PeerStream, scope: trio.CancelScope) -> None:
    """Also if the command does not read its input, so that the end of the stream is not read either."""
    await stream.left()
    scope.cancel()


async def _send_output(command: ExecStream, stream: PeerStream) -> None:
    while True:
        name, data = await command.receive()
        if not data:
            break
        await send_frame(stream, Response(value=_Output(name, data)))
    await send_frame(stream, Response(value=_Output(ended=True, exit_code=await command.exit_code())))
    await stream.send_eof()


async def _apply_input(command: ExecStream, message: _Input) -> None:
    if message.size is not None:
        await command.resize(columns=message.size[0], rows=message.size[1])
    elif message.eof:
        await command.send_eof()
    elif message.data:
        await command.send(message.data)
