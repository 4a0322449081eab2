"""The proxy of a group of ports. All its ports share one balancer, so that session affinity holds across them."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import structlog
import trio

from runtime.network import reply_source
from runtime.network.datagrams import DATAGRAM_BYTES
from runtime.network.frontends import PortGroup
from runtime.network.nft import conntrack
from runtime.network.open_files import FileBudget
from runtime.network.tcp_port import original_target
from runtime.network.udp_port import UdpClient

log = structlog.get_logger()

_FILES_PER_CONNECTION = 2
_TRUSTED_SILENCE_S = 5.0
"""The kernel keeps its entry of a silent UDP client for 30 s. Afterwards the same client may mean another port."""
_Address = tuple[str, int]
_Flow = tuple[socket.socket, int, _Address, reply_source.Ancillary]
"""The socket, the number of the port, the client, and the address of this node that it has asked."""


class _Redirect:
    """The port that a UDP client asked for, and when its last datagram came."""

    def __init__(self, number: int, now_s: float) -> None:
        self.number = number
        self.seen_s = now_s


class GroupProxy:
    """Takes connections and datagrams from sockets that are ready, and forwards each flow in a task of `nursery`.

    Args:
        forward_tcp, forward_udp: serve one flow until its end, given the number of its port.
        max_flows: further connections are closed, and datagrams of further clients are dropped.
    """

    def __init__(
        self,
        group: PortGroup,
        nursery: trio.Nursery,
        files: FileBudget,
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

    def take(self, ready: socket.socket, number: int | None = None) -> None:
        """Takes one connection or datagram. `number` is None if the kernel redirects all ports to this socket."""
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
        """Ends all UDP flows: the next datagram of a client chooses its backend again. TCP connections go on."""
        for _, scope in self._clients.values():
            scope.cancel()

    def _accept(self, listener: socket.socket, number: int | None) -> None:
        connection, _ = listener.accept()
        try:
            number = number or original_target(connection)[1]
            if number in self.group.numbers and self._admit():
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
            self._release()

    def _receive(self, ready: socket.socket, number: int | None) -> None:
        data, target, _, address = ready.recvmsg(DATAGRAM_BYTES, reply_source.ANCILLARY_BYTES)
        redirect = None if number else self._find_redirect(ready, address)
        number = redirect.number if redirect else number
        if number is None or number not in self.group.numbers:
            return
        source = reply_source.choose(target)
        key = ready, number, address, source
        if key not in self._clients:
            if not self._admit():
                return
            self._clients[key] = UdpClient(address, partial(_send, ready, address, source)), trio.CancelScope()
            self._nursery.start_soon(self._run_flow, key)
        if redirect is not None:
            self._redirects[address] = redirect
        self._clients[key][0].enqueue(data)

    def _find_redirect(self, gateway: socket.socket, client: _Address) -> _Redirect:
        """The kernel gives each flow to `gateway` another source port. Raises OSError."""
        known, now_s = self._redirects.get(client), trio.current_time()
        if known is None or now_s - known.seen_s > _TRUSTED_SILENCE_S:
            return _Redirect(conntrack.original_port(client, gateway.getsockname()), now_s)
        known.seen_s = now_s
        return known

    async def _run_flow(self, key: _Flow) -> None:
        client, scope = self._clients[key]
        try:
            with scope:
                await self._forward_udp(key[1], client)
        finally:
            del self._clients[key]
            self._redirects.pop(client.address, None)
            self._release()

    def _admit(self) -> bool:
        """Counts a new flow; False if there is no room for it."""
        reason = f"the ports have {self._max_flows} flows"
        if self._flows < self._max_flows:
            try:
                self._files.take(_FILES_PER_CONNECTION)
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

    def _release(self) -> None:
        self._flows -= 1
        self._files.give_back(_FILES_PER_CONNECTION)


async def _send(own: socket.socket, address: _Address, source: reply_source.Ancillary, data: bytes) -> None:
    """A datagram for which the socket has no room is dropped, as on any network. Raises OSError."""
    await trio.lowlevel.checkpoint()
    with suppress(BlockingIOError):
        own.sendmsg([data], source, 0, address)
