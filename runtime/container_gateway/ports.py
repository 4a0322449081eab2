"""Open TCP connections to this node's containers, including to ports that listen only on their loopback."""

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from runtime.container_access import ContainerGone, GatewayError, LogStreamName
from runtime.engine.base import ContainerState
from runtime.network.namespaces import run_in_netns_of

CONNECT_TIMEOUT_S = 5.0
_READ_BYTES = 64 * 1024


class PortStream:
    """A TCP connection wrapped as an `ExecStream`: input is sent to the port, and received data is stdout."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream

    async def send(self, data: bytes) -> None:
        with suppress(trio.BrokenResourceError):
            await self._stream.send_all(data)

    async def send_eof(self) -> None:
        with suppress(trio.BrokenResourceError):
            await self._stream.send_eof()

    async def receive(self) -> tuple[LogStreamName, bytes]:
        with suppress(trio.BrokenResourceError):
            return "stdout", bytes(await self._stream.receive_some(_READ_BYTES))
        return "stdout", b""

    async def resize(self, *, columns: int, rows: int) -> None:
        return

    async def exit_code(self) -> int | None:
        return 0


@asynccontextmanager
async def connect_to_container_port(
    container: ContainerState, task_id: str, port: int, *, own_network: bool
) -> AsyncIterator[PortStream]:
    """Connect to a TCP port of a running container, and yield the connection. Raises GatewayError.

    Args:
        own_network: whether containers have their own IP addresses. If not, only declared ports may be reached, since
            any other port may belong to the host.
    """
    if container.status != "running" or container.address is None:
        raise ContainerGone(f"container {task_id} is not running, or has no network")
    if port not in container.port_map and not own_network:
        ports = ", ".join(map(str, container.port_map)) or "none"
        raise ContainerGone(f"container {task_id} has no port {port}; its ports are: {ports}")
    stream = await _connect_to_container(container, container.address, container.port_map.get(port, port))
    if stream is None:
        raise ContainerGone(f"container {task_id} does not listen on port {port}")
    async with stream:
        yield PortStream(stream)


async def _connect_to_container(container: ContainerState, address: str, port: int) -> trio.SocketStream | None:
    """Connect to the container's address, or else to its loopback. Returns None if refused. Raises GatewayError."""
    try:
        with trio.fail_after(CONNECT_TIMEOUT_S):
            return await trio.open_tcp_stream(address, port)
    except trio.TooSlowError:
        raise GatewayError(f"{address}:{port} does not respond within {CONNECT_TIMEOUT_S:g} s") from None
    except OSError:
        pid = container.pid
    # Debuggers and admin pages often listen on the container's loopback address only.
    if pid is not None:
        with suppress(OSError):
            inner = await trio.to_thread.run_sync(run_in_netns_of, pid, lambda: _connect_to_loopback(address, port))
            return trio.SocketStream(trio.socket.from_stdlib_socket(inner))
    return None


def _connect_to_loopback(address: str, port: int) -> socket.socket:
    """Connect to loopback from inside the container's network namespace.

    Raises OSError if that fails, or if the current namespace is not the container's.
    """
    with socket.socket() as probe:
        # Only the container has this address. The pid may be that of a process on another machine.
        probe.bind((address, 0))
    return socket.create_connection(("127.0.0.1", port), timeout=CONNECT_TIMEOUT_S)
