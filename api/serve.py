"""The API's HTTP server. It uses Hypercorn's protocols with our own connections (api/http/hypercorn_fixes)."""

import logging
import sys
from collections.abc import AsyncIterable, Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import structlog
import trio
from hypercorn.config import Config
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import AppWrapper
from hypercorn.utils import wrap_app
from msgspec import Struct

from api.app import Api
from api.http.hypercorn_fixes.connection import Connection, ConnectionLimits, TlsSettings
from api.http.proxies import mark_as_from_pipeline_run, rewrite_proxied_scope

log = structlog.get_logger()
BACKLOG = 512
FINAL_FLUSH_TIMEOUT_S = 1.0
Accept = Callable[[trio.SocketListener], Awaitable[None]]
"""A function that serves a listener's connections until it is cancelled, and then closes the listener."""


class ServeConfig(Struct, frozen=True, kw_only=True):
    """The server's connection limits and timeouts. Times are in seconds.

    Attributes:
        idle_timeout_s: how long a persistent connection may be idle between requests. It must exceed the timeout of
            reverse proxies, of which 600 s is the longest common value. Otherwise the server could close a connection
            just as the proxy sends a request on it.
        head_timeout_s: how long a request's headers may take, from their first byte (or from connecting).
        drain_timeout_s: how long receiving the rest of a rejected body may take.
        send_timeout_s: how long a client may take to accept 64 KiB of a response.
        head_limit_bytes: the maximum size of a request's headers.
        ping_interval_s: the interval between pings on a WebSocket.
        grace_s: how long requests in flight may continue after the shutdown began.
        max_connections: above this number, a new connection replaces the oldest idle one, or is closed immediately.
        send_buffer_bytes: the size of the kernel's send buffer for each connection; None for the kernel's default.
    """

    idle_timeout_s: float = 620.0
    head_timeout_s: float = 10.0
    drain_timeout_s: float = 10.0
    send_timeout_s: float = 20.0
    head_limit_bytes: int = 32 * 1024
    ping_interval_s: float = 15.0
    grace_s: float = 8.0
    max_connections: int = 4096
    send_buffer_bytes: int | None = None


class _Server:
    """Accepts connections and keeps track of the open ones."""

    def __init__(self, app: Api, config: ServeConfig, tls: TlsSettings | None) -> None:
        hypercorn_config = Config()
        # By default hypercorn closes a connection after 1000 requests without announcing it.
        hypercorn_config.keep_alive_max_requests = sys.maxsize
        hypercorn_config.accesslog = None
        hypercorn_config.errorlog = logging.getLogger("hypercorn.error")
        hypercorn_config.include_server_header = False
        hypercorn_config.h11_max_incomplete_size = config.head_limit_bytes
        hypercorn_config.websocket_ping_interval = config.ping_interval_s
        # No WebSocket of this API needs long messages from the client.
        hypercorn_config.websocket_max_message_size = 1024 * 1024
        self._hypercorn_config = hypercorn_config
        self._app = wrap_app(app, hypercorn_config.wsgi_max_body_size, "asgi")

        async def answer_proxied(scope: Any, receive: Any, send: Any) -> None:
            unwrapped: Any = rewrite_proxied_scope(scope)
            await app(unwrapped, receive, send)

        self._proxied_app = wrap_app(answer_proxied, hypercorn_config.wsgi_max_body_size, "asgi")

        async def answer_run(scope: Any, receive: Any, send: Any) -> None:
            # Require a run's token: any program on the machine can connect, and this port needs no client certificate.
            authorization = dict(scope["headers"]).get(b"authorization", b"").decode("latin-1")
            if scope["type"] == "http" and app.is_run_token(authorization):
                unwrapped: Any = mark_as_from_pipeline_run(scope)
                await app(unwrapped, receive, send)
            elif scope["type"] == "http":
                await send({"type": "http.response.start", "status": 403, "headers": []})
                await send({"type": "http.response.body"})
            else:
                await send({"type": "websocket.close"})

        self._run_app = wrap_app(answer_run, hypercorn_config.wsgi_max_body_size, "asgi")
        self._config = config
        self._tls = tls
        self._limits = ConnectionLimits(
            idle_timeout_s=config.idle_timeout_s,
            head_timeout_s=config.head_timeout_s,
            drain_timeout_s=config.drain_timeout_s,
            send_timeout_s=config.send_timeout_s,
            body_limit_bytes=app.find_body_limit_bytes,
        )
        self.context = WorkerContext(None)
        self.connections: dict[Connection, None] = {}

    async def handle(self, stream: trio.SocketStream) -> None:
        await self._serve(stream, self._app, self._tls)

    async def handle_proxied(self, stream: trio.SocketStream) -> None:
        await self._serve(stream, self._proxied_app, None)

    async def handle_from_pipeline_run(self, stream: trio.SocketStream) -> None:
        await self._serve(stream, self._run_app, None)

    async def _serve(self, stream: trio.SocketStream, app: AppWrapper, tls: TlsSettings | None) -> None:
        if len(self.connections) >= self._config.max_connections:
            oldest = next((connection for connection in self.connections if connection.is_idle), None)
            if oldest is None:
                await trio.aclose_forcefully(stream)
                return
            self.connections.pop(oldest)
            oldest.finish()
        connection = Connection(app, self._hypercorn_config, self.context, self._limits, stream, tls)
        self.connections[connection] = None
        try:
            await connection.run()
        except Exception as error:
            # An error in one connection must not end the others.
            log.error("connection_failed", exc_info=error)
        finally:
            self.connections.pop(connection, None)


async def serve(
    app: Api,
    *,
    bind: Sequence[tuple[str, int]],
    shutdown: trio.Event,
    config: ServeConfig | None = None,
    tls: TlsSettings | None = None,
    proxied: AsyncIterable[trio.SocketStream] | None = None,
    from_runs: AsyncIterable[trio.SocketStream] | None = None,
    accept_more: Callable[[Accept], Awaitable[None]] | None = None,
    task_status: trio.TaskStatus[list[tuple[str, int]]] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve the API until `shutdown` is set, then give requests in flight about `config.grace_s` to finish.

    Without `tls`, the port serves only plain HTTP. `task_status` reports the bound addresses. Raises OSError if an
    address cannot be bound.

    Args:
        proxied: yields connections from the node's own proxy, which is trusted to identify each request's client.
        from_runs: yields connections on which only the tokens of this node's pipeline runs are accepted.
        accept_more: runs until the shutdown, and serves listeners that are added and removed dynamically.
    """
    config = config or ServeConfig()
    server = _Server(app, config, tls)
    listeners: list[trio.SocketListener] = []
    for host, port in bind:
        # In trio, "::" binds IPv6 only, whereas None binds all addresses of both families.
        listeners += await trio.open_tcp_listeners(port, host=None if host == "::" else host, backlog=BACKLOG)
    if config.send_buffer_bytes is not None:
        for listener in listeners:
            # Accepted sockets inherit the listener's buffer size (tcp(7)).
            listener.socket.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_SNDBUF, config.send_buffer_bytes)
    addresses = [tuple(listener.socket.getsockname()[:2]) for listener in listeners]
    async with trio.open_nursery() as timer:
        timer.start_soon(app.journal.run)
        timer.start_soon(app.responses.run)
        timer.start_soon(app.background.run)
        async with trio.open_nursery() as connections:
            async with trio.open_nursery() as accepting:
                for listener in listeners:
                    accepting.start_soon(_accept_connections, server, listener, connections)
                if proxied is not None:
                    accepting.start_soon(_serve_streams, server.handle_proxied, proxied, connections)
                if from_runs is not None:
                    accepting.start_soon(_serve_streams, server.handle_from_pipeline_run, from_runs, connections)
                if accept_more is not None:
                    accepting.start_soon(accept_more, partial(_accept_connections, server, connections=connections))
                task_status.started([(str(host), int(port)) for host, port in addresses])
                await shutdown.wait()
                accepting.cancel_scope.cancel()
            await server.context.terminated.set()
            app.closing.close()
            for connection in list(server.connections):
                connection.finish()
            timer.start_soon(_abort_after_grace, server, config.grace_s, connections.cancel_scope)
        with trio.move_on_after(FINAL_FLUSH_TIMEOUT_S):
            await app.journal.flush()
            await app.responses.flush()
        timer.cancel_scope.cancel()


async def _accept_connections(server: _Server, listener: trio.SocketListener, connections: trio.Nursery) -> None:
    await trio.serve_listeners(server.handle, [listener], handler_nursery=connections)


async def _serve_streams(
    handle: Callable[[trio.SocketStream], Awaitable[None]],
    streams: AsyncIterable[trio.SocketStream],
    connections: trio.Nursery,
) -> None:
    async for stream in streams:
        connections.start_soon(handle, stream)


async def _abort_after_grace(server: _Server, grace_s: float, scope: trio.CancelScope) -> None:
    await trio.sleep(grace_s)
    log.warning("connections_aborted", connections=len(server.connections))
    for connection in list(server.connections):
        connection.abort()
    scope.cancel()
