"""The userspace proxy for a port group, which is a large range of ports that lead to the same replicas.

All ports in the group share one balancer, so that session affinity holds across them.
"""

import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import structlog
import trio

from runtime.network import udp_reply_source
from runtime.network.fd_budget import FileDescriptorBudget
from runtime.network.frontends import PortGroup
from runtime.network.nft import conntrack
from runtime.network.tcp_proxy import get_original_destination
from runtime.network.udp_proxy import UdpClient
from runtime.network.udp_relay import DATAGRAM_BYTES

log = structlog.get_logger()

_FILES_PER_CONNECTION = 2
_TRUSTED_SILENCE_S = 5.0
"""After this much silence, a UDP client's original port is looked up again.

The kernel keeps a silent client's conntrack entry for 30 s. After that, the same client address may mean another port.
"""
_Address = tuple[str, int]
_Flow = tuple[socket.socket, int, _Address, udp_reply_source.Ancillary]
"""The key of a UDP flow: the socket, the port number, the client's address, and the local address that the client sent
to.
"""


class _Redirect:
    """The port that a redirected UDP client originally sent to, and the time of its last datagram."""

    def __init__(self, number: int, now_s: float) -> None:
        self.number = number
        self.seen_s = now_s


class PortGroupProxy:
    """Accepts connections and datagrams from ready sockets, and forwards each flow in a task of `nursery`.

    Args:
        forward_tcp, forward_udp: forward one flow until it ends, given its port number.
        max_flows: beyond this many flows, new connections are closed and datagrams from new clients are dropped.
    """

    def __init__(
        self,
        group: PortGroup,
        nursery: trio.Nursery,
        files: FileDescriptorBudget,
        *,
        forward_tcp: Callable[[int, trio.SocketStream], Awaitable[None]],
        forward_udp: Callable[[int, UdpClient], Awaitable[None]],
        max_flows: int,
    ) -> None:
        self.group = group
        self._nursery = nursery
        self._files = files
        self._forward_tcp = forward_tcp
        self._forward_udp = forward_udp
        self._max_flows = max_flows
        self._flows = 0
        self._is_full = False
        self._clients: dict[_Flow, tuple[UdpClient, trio.CancelScope]] = {}
        self._redirects: dict[_Address, _Redirect] = {}

    def handle_ready_socket(self, ready: socket.socket, number: int | None = None) -> None:
        """Accept one connection or datagram. `number` is None if the kernel redirects all ports to this socket."""
        try:
            if self.group.protocol == "tcp":
                self._accept(ready, number)
            else:
                self._receive(ready, number)
        except BlockingIOError:
            return
        except OSError as error:
            # A client that is gone, an ICMP error for an earlier datagram, or a flow that was not redirected.
            log.info("mesh_flow_failed", port=str(self.group), reason=str(error))

    def end_udp_flows(self) -> None:
        """End all UDP flows, so that each client's next datagram chooses a backend again. TCP is unaffected."""
        for _, scope in self._clients.values():
            scope.cancel()

    def _accept(self, listener: socket.socket, number: int | None) -> None:
        connection, _ = listener.accept()
        try:
            number = number or get_original_destination(connection)[1]
            if number in self.group.numbers and self._try_reserve_flow():
                stream = trio.SocketStream(trio.socket.from_stdlib_socket(connection))
                self._nursery.start_soon(self._run_connection, number, stream)
                return
        except OSError:
            connection.close()
            raise
        connection.close()

    async def _run_connection(self, number: int, stream: trio.SocketStream) -> None:
        try:
            await self._forward_tcp(number, stream)
        finally:
            self._release_flow()

    def _receive(self, ready: socket.socket, number: int | None) -> None:
        data, target, _, address = ready.recvmsg(DATAGRAM_BYTES, udp_reply_source.ANCILLARY_BYTES)
        redirect = None if number else self._find_original_udp_port(ready, address)
        number = redirect.number if redirect else number
        if number is None or number not in self.group.numbers:
            return
        source = udp_reply_source.make_reply_ancillary(target)
        key = ready, number, address, source
        if key not in self._clients:
            if not self._try_reserve_flow():
                return
            server = udp_reply_source.find_local_endpoint(ready.getsockname(), source)
            self._clients[key] = (
                UdpClient(address, server, partial(_send_reply_datagram, ready, address, source)),
                trio.CancelScope(),
            )
            self._nursery.start_soon(self._run_udp_flow, key)
        if redirect is not None:
            self._redirects[address] = redirect
        self._clients[key][0].enqueue(data)

    def _find_original_udp_port(self, gateway: socket.socket, client: _Address) -> _Redirect:
        """Look up the port that a redirected UDP client originally sent to. Raises OSError.

        The client's address identifies the flow, because the kernel gives each flow to `gateway` a different source
        port.
        """
        known, now_s = self._redirects.get(client), trio.current_time()
        if known is None or now_s - known.seen_s > _TRUSTED_SILENCE_S:
            return _Redirect(conntrack.look_up_original_udp_port(client, gateway.getsockname()), now_s)
        known.seen_s = now_s
        return known

    async def _run_udp_flow(self, key: _Flow) -> None:
        client, scope = self._clients[key]
        try:
            with scope:
                await self._forward_udp(key[1], client)
        finally:
            del self._clients[key]
            self._redirects.pop(client.address, None)
            self._release_flow()

    def _try_reserve_flow(self) -> bool:
        """Count a new flow, or return False if the flow limit or the file descriptor budget is reached."""
        reason = f"the ports have {self._max_flows} flows"
        if self._flows < self._max_flows:
            try:
                self._files.acquire(_FILES_PER_CONNECTION)
            except OSError as error:
                reason = str(error)
            else:
                self._flows += 1
                self._is_full = False
                return True
        if not self._is_full:
            log.warning("mesh_flows_refused", port=str(self.group), reason=reason)
        self._is_full = True
        return False

    def _release_flow(self) -> None:
        self._flows -= 1
        self._files.release(_FILES_PER_CONNECTION)


async def _send_reply_datagram(
    own: socket.socket, address: _Address, source: udp_reply_source.Ancillary, data: bytes
) -> None:
    """Send a reply datagram, dropping it if the socket's buffer is full, as any network may. Raises OSError."""
    await trio.lowlevel.checkpoint()
    with suppress(BlockingIOError):
        own.sendmsg([data], source, 0, address)
