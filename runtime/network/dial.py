"""Connect the routing mesh's proxy to a replica: directly on this node, or through a peer stream otherwise.

The request that opens the stream names a task, a container port and a protocol. The receiving node dials only tasks
that its own copy of the cluster state places on it, so a peer cannot make it connect to anything else. It responds with
one status byte. After that, the stream carries the connection's bytes or, for UDP, length-prefixed datagrams.
"""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any

import trio

from consensus.model.task import Task
from consensus.replica.state_machine import StateMachine
from consensus.store import secondary_indexes
from consensus.store.state import State
from runtime.network.routes import Backend, make_backend
from runtime.network.stream_relay import ByteStream, SocketByteStream, relay_streams
from runtime.network.udp_relay import DatagramFlow, SocketDatagrams, StreamDatagrams, exchange
from runtime.peers.channel import PeerStream, PeerStreams
from runtime.peers.errors import PeerError

SERVICE = "mesh"
CONNECT_TIMEOUT_S = 2.0
_READY, _FAILED = b"\x01", b"\x00"


class DialFailed(Exception):
    """The backend could not be reached; no data was sent to it."""


CONNECTION_ERRORS = (trio.BrokenResourceError, trio.ClosedResourceError, OSError, PeerError)
"""The errors that a local or remote connection may raise while it is in use."""


@asynccontextmanager
async def dial_local_tcp(backend: Backend) -> AsyncIterator[ByteStream]:
    """Open a direct TCP connection to a backend. Raises DialFailed."""
    try:
        with trio.fail_after(CONNECT_TIMEOUT_S):
            stream = await trio.open_tcp_stream(backend.address, backend.port)
    except (OSError, trio.TooSlowError) as error:
        raise DialFailed(f"{backend.task_id} at {backend.address}:{backend.port}: {error}") from error
    async with stream:
        yield SocketByteStream(stream)


@asynccontextmanager
async def dial_local_udp(backend: Backend) -> AsyncIterator[DatagramFlow]:
    """Open a UDP socket connected directly to a backend. Raises DialFailed."""
    with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as socket:
        try:
            await socket.connect((backend.address, backend.port))
        except OSError as error:
            raise DialFailed(f"{backend.task_id} at {backend.address}:{backend.port}: {error}") from error
        yield SocketDatagrams(socket)


class Dialer:
    """Dials backends on any node."""

    def __init__(self, node_id: str, peers: PeerStreams) -> None:
        self.node_id = node_id
        self._peers = peers

    def dial_tcp(self, backend: Backend) -> AbstractAsyncContextManager[ByteStream]:
        """Open a TCP connection to a backend on any node. Entering the context raises DialFailed on failure."""
        return dial_local_tcp(backend) if self._is_local(backend) else self._dial_remote(backend, "tcp")

    @asynccontextmanager
    async def dial_udp(self, backend: Backend) -> AsyncIterator[DatagramFlow]:
        """Open a UDP flow to a backend on any node. Entering the context raises DialFailed on failure."""
        if self._is_local(backend):
            async with dial_local_udp(backend) as datagrams:
                yield datagrams
        else:
            async with self._dial_remote(backend, "udp") as stream:
                yield StreamDatagrams(stream)

    def _is_local(self, backend: Backend) -> bool:
        """Return whether to connect directly: the backend is on this node, or is an external endpoint (no node id)."""
        return backend.node_id in (self.node_id, "")

    @asynccontextmanager
    async def _dial_remote(self, backend: Backend, protocol: str) -> AsyncIterator[ByteStream]:
        request = {"task_id": backend.task_id, "container_port": backend.container_port, "protocol": protocol}
        label = f"{backend.task_id} on {backend.node_id}"
        opened = False
        try:
            # Dialing has its own timeout, which excludes the time spent queuing for it.
            async with self._peers.open_stream(backend.node_id, SERVICE, request) as stream:
                upstream = None
                with trio.move_on_after(2 * CONNECT_TIMEOUT_S):
                    upstream = await _read_dial_status(label, stream)
                if upstream is None:
                    raise DialFailed(f"{label}: no response within {2 * CONNECT_TIMEOUT_S:g} s")
                opened = True
                yield upstream
        except PeerError as error:
            if opened:
                raise
            raise DialFailed(f"{label}: {error}") from error


async def _read_dial_status(label: str, stream: PeerStream) -> ByteStream:
    """Read the status byte. Raises DialFailed if the other node could not connect."""
    answer = await stream.receive()
    if answer[:1] != _READY:
        reason = answer[1:].decode(errors="replace") or "the stream ended"
        raise DialFailed(f"{label}: {reason}")
    return _PrefixedStream(stream, answer[1:])


class _PrefixedStream:
    """A peer stream whose first bytes were already read together with the status byte."""

    def __init__(self, stream: PeerStream, prefix: bytes) -> None:
        self._stream = stream
        self._prefix = prefix
        self.send = stream.send
        self.send_eof = stream.send_eof
        self.aclose = stream.aclose

    async def receive(self) -> bytes:
        if self._prefix:
            prefix, self._prefix = self._prefix, b""
            return prefix
        return await self._stream.receive()


class MeshServer:
    """The server side, which connects mesh streams from other nodes to this node's tasks."""

    def __init__(self, node_id: str, fsm: StateMachine, *, idle_s: float, udp_idle_s: float) -> None:
        self._node_id = node_id
        self._udp_idle_s = udp_idle_s
        self._fsm = fsm
        self._idle_s = idle_s

    async def handle(self, peer: str, request: Any, stream: PeerStream) -> None:
        """Serve one stream; registered with `PeerStreams.serve_stream(SERVICE, …)`."""
        try:
            backend = self._resolve_requested_backend(request)
            if request.get("protocol") == "udp":
                async with dial_local_udp(backend) as local:
                    await stream.send(_READY)
                    remote = StreamDatagrams(stream)
                    await exchange(remote, local, broken=CONNECTION_ERRORS, idle_s=self._udp_idle_s)
            else:
                async with dial_local_tcp(backend) as connection:
                    await stream.send(_READY)
                    await relay_streams(stream, connection, broken=CONNECTION_ERRORS, idle_s=self._idle_s)
        except DialFailed as error:
            try:
                await stream.send(_FAILED + str(error).encode())
            except PeerError:
                return
        except PeerError:
            return

    def _resolve_requested_backend(self, request: Any) -> Backend:
        """Validate a peer's request and return the backend that it names.

        Raises DialFailed if the request is malformed, or names anything other than a served port of a task on this
        node.
        """
        if not isinstance(request, dict):
            raise DialFailed("not a mesh request")
        task_id, container_port = request.get("task_id"), request.get("container_port")
        state = self._fsm.state
        task = state.tasks.get(task_id) if isinstance(task_id, str) else None
        if task is None or task.node_id != self._node_id or not isinstance(container_port, int):
            raise DialFailed(f"no such task on {self._node_id}")
        if not _is_port_exposed(state, task, container_port):
            raise DialFailed(f"{task.id} has no port {container_port}")
        backend = make_backend(task, container_port)
        if backend is None:
            raise DialFailed(f"{task.id} has no address now")
        return backend


def _is_port_exposed(state: State, task: Task, container_port: int) -> bool:
    """Return whether the task's spec or service declares the port, or a route uses it for forward authentication."""
    app = state.apps.get(task.app)
    services = [state.services.get(name) for name in (() if app is None else app.service_names)]
    if container_port in state.resolve_task_spec(task).container_ports or any(
        port.target == container_port for service in services if service is not None for port in service.ports
    ):
        return True
    # Compose files rarely declare the port of an authentication server.
    apps = map(state.apps.__getitem__, state.get_indexed_keys(secondary_indexes.APPS_BY_TRAIT, "forward auth"))
    asking = (route.forward_auth for each in apps for route in each.spec.routes)
    return any(auth is not None and auth.server.service_port == container_port for auth in asking)
