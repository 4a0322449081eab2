"""Run a command in a container, or connect to one of its ports, over a WebSocket. Works only under trio.

The first byte of a binary message is the channel. Text messages are JSON. See api/containers/exec_socket.py.
"""

import math
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from urllib.parse import urlsplit

import msgspec
import trio
from msgspec import Struct
from trio_websocket import ConnectionClosed, ConnectionRejected, HandshakeError, WebSocketConnection, open_websocket_url
from wsproto.connection import ConnectionState
from wsproto.events import Event, Pong

from hivemind.client.address import USER_AGENT, address, path_part
from hivemind.client.credentials import Credentials
from hivemind.client.errors import ApiError, ServerUnreachable, untrusted
from hivemind.client.trust import trusted, urls_for

CONNECT_TIMEOUT_S = 10.0
_BUSY_TIMEOUT_S = 60.0
"""The longer connect timeout, used once a TLS handshake has shown that the server is up."""
_TOO_MANY_REQUESTS = 429
_RETRY_FOR_S, _PAUSE_S = 10.0, 1.0
"""How long to keep retrying when rate limited, and the delay between attempts.

The client's other requests are retried for the same total time.
"""
_STDIN = b"\0"
_CHANNELS = {1: "stdout", 2: "stderr"}


class TerminalSize(Struct, frozen=True):
    columns: int
    rows: int


class Output(Struct, frozen=True):
    """A chunk of the command's output. `channel` is ``stdout`` or ``stderr``; a terminal has only ``stdout``."""

    channel: str
    data: bytes


class Ended(Struct, frozen=True):
    """The command has ended. `exit_code` is None if the engine does not know it."""

    exit_code: int | None


class _Error(Struct, frozen=True):
    code: str = "internal_error"
    message: str = ""


class _ErrorResponse(Struct, frozen=True):
    error: _Error


class ExecSession:
    """A running command or a forwarded port connection. Input sent after it has ended is dropped."""

    def __init__(self, socket: WebSocketConnection) -> None:
        self._socket = socket

    async def send(self, data: bytes) -> None:
        await self._send(_STDIN + data)

    async def send_eof(self) -> None:
        await self._send('{"type": "eof"}')

    async def resize(self, size: TerminalSize) -> None:
        await self._send(msgspec.json.encode({"type": "resize", "columns": size.columns, "rows": size.rows}).decode())

    async def _send(self, message: str | bytes) -> None:
        try:
            await self._socket.send_message(message)
        except ConnectionClosed:
            # The next `receive` raises an error with the reason.
            return

    async def receive(self) -> Output | Ended:
        """Return the next chunk of output, or `Ended` when the command exits.

        Raises ServerUnreachable if the connection closes before the command has ended.
        """
        try:
            message = await self._socket.get_message()
        except ConnectionClosed as closed:
            reason = closed.reason.reason if closed.reason is not None else None
            raise ServerUnreachable(f"the command's connection ended: {reason or 'no reason given'}") from None
        if isinstance(message, str):
            return msgspec.json.decode(message, type=Ended)
        return Output(_CHANNELS[message[0]], bytes(message[1:]))


@asynccontextmanager
async def open_exec(
    servers: Sequence[str],
    credentials: Credentials | None,
    container_id: str,
    command: Sequence[str],
    *,
    size: TerminalSize | None = None,
    container: str | None = None,
    namespace: str | None = None,
    env: Mapping[str, str] = {},
    user: str | None = None,
    workdir: str | None = None,
    ca: str | None = None,
) -> AsyncIterator[ExecSession]:
    """Start `command` in a container, through the first of `servers` that responds, and yield the session.

    Leaving the context closes the connection. With `size`, the command gets a terminal of that size. `container`
    selects an init container or a sidecar. `namespace` is used to resolve a short `container_id`, such as ``web-1``.
    `user` and `workdir` default to the container's own. `ca` pins the cluster's CA, as for `Client`.

    Raises:
        ApiError: the API rejected the request.
        ServerUnreachable: no server responded.
    """
    query = {"command": msgspec.json.encode(list(command)).decode()} if command else {}
    settings = {"container": container, "user": user, "workdir": workdir}
    query |= {name: value for name, value in settings.items() if value is not None}
    if env:
        query["env"] = msgspec.json.encode(dict(env)).decode()
    if size is not None:
        query |= {"tty": "true", "columns": str(size.columns), "rows": str(size.rows)}
    path = address("", f"/containers/{path_part(container_id)}/exec", query, namespace)
    async with _open_session(servers, credentials, path, ca) as session:
        yield session


def open_port(
    servers: Sequence[str],
    credentials: Credentials | None,
    container_id: str,
    port: int,
    *,
    namespace: str | None = None,
    ca: str | None = None,
) -> AbstractAsyncContextManager[ExecSession]:
    """Connect to a TCP port of a container. The session's stdin goes to the port, and its stdout comes from there.

    Raises ApiError if the API rejects the request, and ServerUnreachable if no server responds. The other arguments
    have the same meaning as in `open_exec`.
    """
    path = f"/containers/{path_part(container_id)}/port-forward"
    return _open_session(servers, credentials, address("", path, {"port": str(port)}, namespace), ca)


@asynccontextmanager
async def _open_session(
    servers: Sequence[str], credentials: Credentials | None, path: str, ca: str | None
) -> AsyncIterator[ExecSession]:
    servers = urls_for(servers, ca)
    problem: Exception | None = None
    give_up_at, left = trio.current_time() + _RETRY_FOR_S, list(servers)
    # Servers that are appended for a retry are visited by this loop too.
    for server in left:
        async with AsyncExitStack() as stack:
            try:
                if ca is not None:
                    await _verify_certificate(server, ca)
                socket = await stack.enter_async_context(_open_websocket(server, path, credentials, ca))
            except ConnectionRejected as rejected:
                if rejected.status_code == _TOO_MANY_REQUESTS and trio.current_time() < give_up_at:
                    await trio.sleep(_PAUSE_S)
                    left.append(server)
                    continue
                raise _make_api_error(rejected) from None
            except (OSError, HandshakeError, trio.BrokenResourceError, trio.TooSlowError) as error:
                problem = (None if ca is None else untrusted(server, error)) or error
                continue
            _patch_websocket_send(socket)
            try:
                yield ExecSession(socket)
            finally:
                if socket.closed is not None:
                    # After the server's Close frame, trio-websocket waits for ever for the server to hang up, and
                    # then leaves the socket open.
                    await trio.aclose_forcefully(socket._stream)
            return
    if isinstance(problem, ServerUnreachable):
        raise problem
    reason = str(problem) or "the connection was refused"
    raise ServerUnreachable(f"none of the servers {', '.join(servers)} responds: {reason}")


def _patch_websocket_send(socket: WebSocketConnection) -> None:
    """Patch the socket's send method to work around two trio-websocket 0.12 bugs when a connection closes.

    First, the library replies to a Ping after sending its own Close frame. wsproto rejects that, and the reader task's
    error reaches the caller as `trio.Cancelled`. Second, if a frame cannot be sent because the server has hung up, the
    library drops messages that it already received, such as the exit code. With the patch, only the reader closes the
    connection, after it has read everything.
    """

    async def send(event: Event) -> None:
        if isinstance(event, Pong) and socket._wsproto.state is not ConnectionState.OPEN:
            return
        data = socket._wsproto.send(event)
        async with socket._stream_lock:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await socket._stream.send_all(data)

    socket._send = send  # type: ignore[method-assign]


async def _verify_certificate(server: str, ca: str) -> None:
    """Check the server's certificate with a separate TLS handshake.

    When trio-websocket's own handshake fails, it hides the reason and leaks the socket.

    Raises OSError, trio.BrokenResourceError, trio.TooSlowError.
    """
    url = urlsplit(server)
    with trio.fail_after(CONNECT_TIMEOUT_S):
        async with await trio.open_tcp_stream(url.hostname or "", url.port or 443) as stream:
            await trio.SSLStream(stream, trusted(ca)).do_handshake()


@asynccontextmanager
async def _open_websocket(
    server: str, path: str, credentials: Credentials | None, ca: str | None
) -> AsyncIterator[WebSocketConnection]:
    """Open the WebSocket. Raises HandshakeError, trio.TooSlowError."""
    secure, _, rest = server.rstrip("/").removesuffix("/api").partition("://")
    headers = [] if credentials is None else [(b"Authorization", credentials.header.encode())]
    # Use our own timeout: after its `connect_timeout`, trio-websocket waits for its reader task, which a late response
    # blocks forever.
    with trio.move_on_after(CONNECT_TIMEOUT_S if ca is None else _BUSY_TIMEOUT_S) as opening:
        async with open_websocket_url(
            f"{'wss' if secure == 'https' else 'ws'}://{rest}{path}",
            ssl_context=trusted(ca) if secure == "https" else None,
            extra_headers=[(b"User-Agent", USER_AGENT.encode()), *headers],
            connect_timeout=math.inf,
        ) as socket:
            opening.deadline = math.inf
            yield socket
            return
    raise trio.TooSlowError("it has not responded in time")


def _make_api_error(rejected: ConnectionRejected) -> ApiError:
    try:
        error = msgspec.json.decode(rejected.body or b"", type=_ErrorResponse).error
    except msgspec.MsgspecError:
        error = _Error(message=f"the server responded with {rejected.status_code}")
    return ApiError(rejected.status_code, error.code, error.message)
