"""Runs a command in a container over a WebSocket.

The first byte of a binary message is its channel: 0 for stdin (from the client), 1 for stdout, 2 for stderr. Text
messages are JSON. The client sends ``{"type": "resize", "columns": 80, "rows": 24}``, ``{"type": "eof"}`` and
``{"type": "stdin", "data": "ls\\n"}``; the last message from the node is ``{"type": "exit", "exit_code": 0}``.
"""

import shlex
from collections.abc import Callable

import msgspec
import trio
from msgspec import Struct

from api.events.websocket import GOING_AWAY, UNAUTHENTICATED, CloseReason, Socket
from api.http.errors import InvalidRequest
from api.http.responses import encode
from api.http.shutdown_signal import ShutdownSignal
from runtime.container_access import ExecStream, GatewayError

STDIN, STDOUT, STDERR = 0, 1, 2
_CHANNELS = {"stdout": bytes([STDOUT]), "stderr": bytes([STDERR])}
DEFAULT_COMMAND = ("sh",)
MAX_SIZE = 65535
CLOSE_INTERNAL_ERROR = 1011
CLOSE_UNSUPPORTED_DATA = 1003
LINGER_S = 5.0
"""How long the connection stays open after the Close frame if the client does not acknowledge it."""


class _ControlMessage(Struct, frozen=True):
    type: str
    columns: int = 0
    rows: int = 0
    data: str = ""


class _ExitMessage(Struct, frozen=True):
    exit_code: int | None
    type: str = "exit"


_control = msgspec.json.Decoder(_ControlMessage)


def parse_command(text: str | None) -> tuple[str, ...]:
    """Parse a command, given as a JSON list or in shell syntax, into its words. Raises InvalidRequest."""
    if text is None:
        return DEFAULT_COMMAND
    try:
        words = msgspec.json.decode(text, type=list[str]) if text.startswith("[") else shlex.split(text)
    except (ValueError, msgspec.MsgspecError) as error:
        raise InvalidRequest(f"parameter 'command': {error}") from None
    if not words:
        raise InvalidRequest("parameter 'command': expected a command, got none")
    return tuple(words)


async def relay_exec_session(
    socket: Socket, command: ExecStream, closing: ShutdownSignal, *, check_s: float, still_allowed: Callable[[], bool]
) -> None:
    """Relay between `socket` and `command` until it exits, the server stops or the credentials become invalid.

    `still_allowed` is called every `check_s`. The server cancels this function when the client disconnects.
    """
    why: CloseReason | None = None
    async with trio.open_nursery() as nursery:

        async def end(reason: CloseReason) -> None:
            nonlocal why
            why = reason
            nursery.cancel_scope.cancel()

        async def watch() -> None:
            while True:
                with closing.wait_scope(check_s):
                    await trio.sleep_forever()
                if closing.closed:
                    await end(GOING_AWAY)
                elif not still_allowed():
                    await end(UNAUTHENTICATED)

        async def take_input() -> None:
            await end(await _forward_input(socket, command))

        nursery.start_soon(watch)
        nursery.start_soon(take_input)
        await end(await _send_output(socket, command))
    if why is not None:
        await socket.close(why.code, why.reason)
        # Linger until the client's own Close cancels this. Input that arrived on a closed connection would reset it,
        # and the client could lose the last messages.
        with closing.wait_scope(LINGER_S):
            await trio.sleep_forever()


async def _send_output(socket: Socket, command: ExecStream) -> CloseReason:
    try:
        while True:
            stream, data = await command.receive()
            if not data:
                break
            await socket.send(_CHANNELS[stream] + data)
        await socket.send(encode(_ExitMessage(await command.exit_code())).decode())
    except GatewayError as error:
        return CloseReason(CLOSE_INTERNAL_ERROR, str(error)[:100])
    return CloseReason(1000, "the command has ended")


async def _forward_input(socket: Socket, command: ExecStream) -> CloseReason:
    while True:
        message = await socket.receive()
        try:
            await _handle_client_message(message, command)
        except (msgspec.MsgspecError, ValueError) as error:
            return CloseReason(CLOSE_UNSUPPORTED_DATA, str(error)[:100])
        except GatewayError, OSError:
            # The command has ended or closed its stdin. `_send_output` sends the rest of the output, or the error.
            await trio.sleep_forever()


async def _handle_client_message(message: str | bytes, command: ExecStream) -> None:
    if isinstance(message, bytes):
        if message[:1] != bytes([STDIN]):
            raise ValueError("expected channel 0 (stdin)")
        if len(message) > 1:
            await command.send(message[1:])
        return
    control = _control.decode(message)
    if control.type == "resize":
        if not (0 < control.columns <= MAX_SIZE and 0 < control.rows <= MAX_SIZE):
            raise ValueError("expected columns and rows from 1 to 65535")
        await command.resize(columns=control.columns, rows=control.rows)
    elif control.type == "eof":
        await command.send_eof()
    elif control.type == "stdin":
        await command.send(control.data.encode())
    else:
        raise ValueError(f"unknown message type {control.type[:20]!r}")
