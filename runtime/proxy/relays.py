"""Unix sockets through which HAProxy reaches this node's API, and replicas outside the overlay network."""

import hashlib
import os
import pwd
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path

import structlog
import trio

from runtime.network.dial import CONNECTION_ERRORS, Dialer, DialFailed
from runtime.network.routes import Backend
from runtime.network.stream_relay import SocketByteStream, relay_streams
from runtime.supervision.error_boundary import catch_and_report
from runtime.supervision.problems import record_problem
from runtime.supervision.workers import KeyedTaskSet

log = structlog.get_logger()

Handler = Callable[[trio.SocketStream], Awaitable[None]]
"""A function that handles an accepted connection."""
_BACKLOG = 512
_ACCEPT_RETRY_S = 0.1


class Relays:
    """Serves the relay sockets: one per replica and port, one for the API, and one for durable responses.

    Args:
        folder: the directory to create for the sockets.
        user: a user who may connect, in addition to the daemon's own user.
        gate: the handler for the durable responses socket, which confirms that writes are replicated.
        idle_s: close a connection after this long without data.
    """

    def __init__(
        self, folder: Path, dialer: Dialer, *, user: str | None, gate: Handler | None = None, idle_s: float = 3600.0
    ) -> None:
        self.api_path = folder / "api"
        self._folder = folder
        self._dialer = dialer
        self._user = user
        self._gate = gate
        self._idle_s = idle_s
        self._workers: KeyedTaskSet | None = None
        self._listeners: dict[Path, trio.SocketListener] = {}

    def path(self, backend: Backend) -> Path:
        """Return the socket path for a replica's port. It is stable for the replica's lifetime."""
        name = f"{backend.task_id}:{backend.container_port}"
        return self._folder / hashlib.blake2s(name.encode(), digest_size=8).hexdigest()

    async def update(self, backends: Iterable[Backend], nursery: trio.Nursery, *, api: Handler | None = None) -> None:
        """Open and close sockets so that exactly `backends` and `api` are served, by tasks in `nursery`.

        Established connections are not interrupted. Raises OSError.
        """
        wanted: dict[Path, Handler] = {
            self.path(backend): partial(self._handle_relay_connection, backend) for backend in backends
        }
        if api is not None:
            wanted[self.api_path] = api
        if self._gate is not None:
            wanted[self._folder / "durable"] = self._gate
        self._workers = self._workers or KeyedTaskSet(nursery)
        if not all(path.exists() for path in self._listeners):
            # The folder was emptied, so HAProxy can no longer connect to the open sockets.
            self._workers.update({})
            while self._listeners:
                self._listeners.popitem()[1].socket.close()
        try:
            for path in wanted.keys() - self._listeners.keys():
                self._listeners[path] = await self._listen(path)
        finally:
            self._workers.update(
                {
                    path: (f"relay {path.name}", partial(self._accept_loop, listener, wanted[path], nursery))
                    for path, listener in self._listeners.items()
                    if path in wanted
                }
            )
            for path in self._listeners.keys() - wanted.keys():
                self._listeners.pop(path).socket.close()
                path.unlink(missing_ok=True)

    def close_all_sockets(self) -> None:
        """Close all sockets after the nursery has ended, so that the next update reopens them."""
        self._workers = None
        while self._listeners:
            self._listeners.popitem()[1].socket.close()

    async def _listen(self, path: Path) -> trio.SocketListener:
        listening = trio.socket.socket(trio.socket.AF_UNIX, trio.socket.SOCK_STREAM)
        try:
            self._prepare_path(path)
            await listening.bind(str(path))
            self._chown(path)
            listening.listen(_BACKLOG)
        except BaseException:
            listening.close()
            raise
        return trio.SocketListener(listening)

    def _prepare_path(self, path: Path) -> None:
        self._folder.mkdir(mode=0o700, exist_ok=True)
        self._chown(self._folder)
        path.unlink(missing_ok=True)

    def _chown(self, path: Path) -> None:
        if self._user is not None:
            os.chown(path, pwd.getpwnam(self._user).pw_uid, -1)

    async def _accept_loop(self, listener: trio.SocketListener, handler: Handler, nursery: trio.Nursery) -> None:
        while True:
            try:
                stream = await listener.accept()
            except trio.ClosedResourceError:
                # `update` closed the socket after a connection woke this task, so the cancellation came too late.
                return
            except OSError as error:
                log.warning("relay_accept_failed", socket=listener.socket.getsockname(), reason=str(error))
                record_problem("relay_accept_failed", str(error))
                await trio.sleep(_ACCEPT_RETRY_S)
                continue
            nursery.start_soon(handler, stream)

    async def _handle_relay_connection(self, backend: Backend, stream: trio.SocketStream) -> None:
        with catch_and_report(f"container {backend.task_id}"):
            async with stream:
                await self._relay(stream, backend)

    async def _relay(self, stream: trio.SocketStream, backend: Backend) -> None:
        try:
            async with self._dialer.dial_tcp(backend) as remote:
                await relay_streams(SocketByteStream(stream), remote, broken=CONNECTION_ERRORS, idle_s=self._idle_s)
        except DialFailed as error:
            log.info("relay_failed", reason=str(error))
        except CONNECTION_ERRORS:
            return
