"""The userspace TCP proxy for one published or virtual port: accept, pick a backend, and copy the bytes."""

import ipaddress
import socket
import struct
from collections.abc import Awaitable, Callable

import structlog
import trio

from runtime.network import proxy_protocol
from runtime.network.balancer import Balancer
from runtime.network.dial import CONNECTION_ERRORS, Dialer, DialFailed
from runtime.network.routes import Backend, Frontend, VirtualAddressPort
from runtime.network.stream_relay import SocketByteStream, relay_streams
from runtime.supervision.error_boundary import catch_and_report
from runtime.supervision.problems import record_problem

log = structlog.get_logger()

PolicyPredicate = Callable[[str, Backend], bool]
"""A predicate for whether network policies let a client (given by IP address) reach a backend."""
ClientPredicate = Callable[[str, tuple[str, int], tuple[str, int]], Awaitable[bool]]
"""A predicate for whether to serve a new flow at all, given its protocol, its client and the local socket's address."""
BackendMapper = Callable[[Backend], Backend | None]
"""Maps the backend for a port group's first port to the backend for another of its ports, or None if it is gone."""

IP_FREEBIND = 15
"""The socket option that allows binding to an address that no interface has. It also works for IPv6."""
_BACKLOG = 512
_ORIGINAL_TARGET = 80
"""SO_ORIGINAL_DST (linux/netfilter_ipv4.h)."""
_INTERNET_ADDRESS = struct.Struct("!2xH4s8x")
"""Port and address in a sockaddr_in."""
_ACCEPT_PAUSE_S = 0.1


async def listen_tcp(address: str, port: int) -> list[trio.SocketListener]:
    """Listen on `address`; ``::`` means IPv6 only. Raises OSError if the port is in use.

    A specific address need not exist on this machine yet. It may be assigned later, as with a floating IP address.
    """
    if ipaddress.ip_address(address).is_unspecified:
        return await trio.open_tcp_listeners(port, host=address, backlog=_BACKLOG)
    listening = trio.socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        await listening.bind((address, port))
        listening.listen(_BACKLOG)
    except BaseException:
        listening.close()
        raise
    return [trio.SocketListener(listening)]


def get_original_destination(connection: socket.socket | trio.socket.SocketType) -> tuple[str, int]:
    """Return the IPv4 address and port that the client dialed before the kernel redirected it. Raises OSError."""
    original = connection.getsockopt(socket.IPPROTO_IP, _ORIGINAL_TARGET, _INTERNET_ADDRESS.size)
    port, address = _INTERNET_ADDRESS.unpack(original)
    return socket.inet_ntoa(address), port


class TcpPortProxy:
    """The TCP proxy of one port.

    If the port belongs to a port group (a large range), `aim` maps the group's backend to the backend for this port.
    """

    def __init__(
        self,
        frontend: Frontend,
        balancer: Balancer,
        dialer: Dialer,
        *,
        admits: ClientPredicate | None,
        allows: PolicyPredicate,
        max_connections: int,
        idle_s: float,
        aim: BackendMapper = lambda backend: backend,
    ) -> None:
        self._aim = aim
        self._frontend = frontend
        self._node_id = dialer.node_id
        self._admits = admits
        self._allows = allows
        self._balancer = balancer
        self._dialer = dialer
        self._idle_s = idle_s
        self._slots = trio.CapacityLimiter(max_connections)
        self._connections = 0

    @property
    def connection_count(self) -> int:
        return self._connections

    async def serve(self, listener: trio.SocketListener, nursery: trio.Nursery) -> None:
        """Accept connections until cancelled, and then close `listener`.

        Open connections continue in `nursery` (connection draining).
        """
        async with listener:
            while True:
                token = object()
                # At the limit, stop accepting: further clients wait in the kernel's backlog.
                await self._slots.acquire_on_behalf_of(token)
                try:
                    stream = await listener.accept()
                except OSError as error:
                    self._slots.release_on_behalf_of(token)
                    log.warning("mesh_accept_failed", port=str(self._frontend), reason=str(error))
                    record_problem("mesh_accept_failed", str(error), subject=str(self._frontend))
                    await trio.sleep(_ACCEPT_PAUSE_S)
                    continue
                except BaseException:
                    self._slots.release_on_behalf_of(token)
                    raise
                nursery.start_soon(self._handle_connection, stream, token)

    async def _handle_connection(self, stream: trio.SocketStream, token: object) -> None:
        self._connections += 1
        try:
            await self.forward(stream)
        finally:
            self._connections -= 1
            self._slots.release_on_behalf_of(token)

    async def forward(self, stream: trio.SocketStream) -> None:
        """Serve one accepted connection, and close it."""
        with catch_and_report(f"port {self._frontend}"):
            async with stream:
                await self._relay_to_backend(stream)

    async def _relay_to_backend(self, stream: trio.SocketStream) -> None:
        try:
            client, server = stream.socket.getpeername(), self._get_original_destination(stream)
        except OSError:
            # The client has disconnected already.
            return
        if self._admits is not None and not await self._admits("tcp", client[:2], stream.socket.getsockname()[:2]):
            return
        balancer = self._balancer
        for backend in balancer.rank_backends(client[0], trio.current_time(), local=self._node_id):
            if (target := self._aim(backend)) is None or not self._allows(client[0], target):
                continue
            try:
                with balancer.track_connection(backend):
                    async with self._dialer.dial_tcp(target) as upstream:
                        balancer.record_success(backend, client[0], trio.current_time())
                        if balancer.policy.proxy_protocol:
                            await upstream.send(proxy_protocol.encode_header(client, server))
                        await relay_streams(
                            SocketByteStream(stream), upstream, broken=CONNECTION_ERRORS, idle_s=self._idle_s
                        )
                        return
            except DialFailed as error:
                balancer.record_failure(backend, trio.current_time())
                log.info("mesh_dial_failed", port=str(self._frontend), reason=str(error))
            except CONNECTION_ERRORS as error:
                log.info("mesh_connection_broken", port=str(self._frontend), reason=str(error))
                return

    def _get_original_destination(self, stream: trio.SocketStream) -> tuple[str, int]:
        """Return the address that the client dialed before the kernel redirected it here. Raises OSError."""
        if isinstance(self._frontend, VirtualAddressPort):
            return self._frontend.virtual_ip, self._frontend.port
        try:
            return get_original_destination(stream.socket)
        except OSError:
            # The connection was not redirected, or uses IPv6.
            own_address: tuple[str, int] = stream.socket.getsockname()
            return own_address
