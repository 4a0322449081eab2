"""Network interfaces of the membership protocol (datagrams and stream requests), and a UDP transport.

`memory.py` has in-memory implementations for tests and simulations. In production, the application implements the
stream requests.
"""

import socket
from types import TracebackType
from typing import Protocol

import trio

from membership.member import Address

MAX_DATAGRAM_BYTES = 65_535
RECEIVE_BUFFER_BYTES = 1 << 20
"""The requested size of the socket's receive buffer, which absorbs bursts. The kernel may grant less."""


class PacketTransport(Protocol):
    """Sends and receives unreliable datagrams."""

    async def send(self, datagram: bytes, target: Address) -> None:
        """Send one datagram, which may get lost. Raises OSError if the network refuses it."""
        ...

    async def receive(self) -> tuple[bytes, Address]:
        """Wait for the next datagram, and return it with its source address."""
        ...

    def receive_nowait(self) -> tuple[bytes, Address] | None:
        """Return the next datagram if one has already arrived, or None."""
        ...


class StreamExchange(Protocol):
    """Reliable, authenticated and encrypted requests between members."""

    async def exchange(self, name: str, kind: str, payload: bytes, *, timeout_s: float) -> bytes:
        """Send a request to the member `name`, and return the response of its `Membership.serve_exchange`.

        May raise any exception on failure.
        """
        ...


_IPV4_MAPPED_PREFIX = "::ffff:"
"""The prefix of IPv4 addresses on an IPv6 socket (RFC 4291 §2.5.5.2)."""


def _unmap_ipv4(source: tuple[str, int]) -> Address:
    return source[0].removeprefix(_IPV4_MAPPED_PREFIX) if "." in source[0] else source[0], source[1]


class UdpTransport:
    """A `PacketTransport` over UDP. Use `async with await UdpTransport.bind((host, port)) as transport`."""

    def __init__(self, bound: socket.socket) -> None:
        self._bound = bound
        self._is_ipv6 = bound.family == socket.AF_INET6
        self._socket = trio.socket.from_stdlib_socket(bound)

    @classmethod
    async def bind(cls, address: Address) -> UdpTransport:
        """Bind to an IPv4 or IPv6 address. Raises `OSError`.

        Port 0 picks a free port. `::` means all addresses of both families.
        """
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        unbound = socket.socket(family, socket.SOCK_DGRAM)
        try:
            unbound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
            if family == socket.AF_INET6:
                unbound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, address[0] != "::")
            unbound.bind(address)
            unbound.setblocking(False)
        except BaseException:
            unbound.close()
            raise
        await trio.lowlevel.checkpoint()
        return cls(unbound)

    @property
    def address(self) -> Address:
        """The bound address."""
        host, port = self._socket.getsockname()[:2]
        return (host, port)

    async def send(self, datagram: bytes, target: Address) -> None:
        """See `PacketTransport`."""
        host, port = target
        if self._is_ipv6 and ":" not in host:
            host = _IPV4_MAPPED_PREFIX + host
        try:
            socket.inet_pton(self._bound.family, host)
            # Fast path: skip the event loop checkpoint, which costs more than sending the datagram.
            self._bound.sendto(datagram, (host, port))
        except OSError:
            # Slow path: trio resolves names, waits for buffer space, and raises any other error again.
            await self._socket.sendto(datagram, (host, port))

    async def receive(self) -> tuple[bytes, Address]:
        """See `PacketTransport`."""
        while True:
            await trio.lowlevel.wait_readable(self._bound)
            if (arrived := self.receive_nowait()) is not None:
                return arrived

    def receive_nowait(self) -> tuple[bytes, Address] | None:
        """See `PacketTransport`."""
        try:
            datagram, source = self._bound.recvfrom(MAX_DATAGRAM_BYTES)
        except BlockingIOError, ConnectionError:
            return None
        return datagram, _unmap_ipv4(source)

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    async def __aenter__(self) -> UdpTransport:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
