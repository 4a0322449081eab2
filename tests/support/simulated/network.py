"""A network in memory between the addresses of simulated nodes, whose links can be cut.

A TCP socket that is bound or connected to such an address becomes one end of a pair of Unix sockets. These deliver at
once, have no timers, and leave the addresses free for other processes. Child processes and `ssl.SSLSocket` cannot use
them.

A cut link loses datagrams. It holds back the data of connections, as retransmissions do, and lets no new one open in
either direction. After `KEEPALIVE_S`, the kernels give up on the connections.
"""

import errno
import itertools
import math
import os
import select
import socket
from collections import Counter, deque
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

import pytest
import trio

from membership import UdpTransport
from tests.support.simulated.host import current_host
from tests.support.simulated.lockstep import LockstepLoop

BLOCK = "127.0.91."
KEEPALIVE_S = 25.0
_CLIENT = "127.0.0.1"

Address = tuple[str, int]
Link = tuple[str, str]
"""The addresses of a sender and a receiver."""


@dataclass(eq=False)
class _End:
    """`backlog`: the connections that a listener has not accepted yet."""

    local: Address
    peer: Address | None = None
    backlog: deque[socket.socket] = field(default_factory=deque)
    is_held: bool = False
    is_broken: bool = False


class SimulatedNetwork:
    """`get_lag_s` returns the delay of the data that the calling daemon reads from its peers."""

    def __init__(self, loop: LockstepLoop, get_lag_s: Callable[[], float]) -> None:
        self._loop = loop
        self._get_lag_s = get_lag_s
        self._ends = WeakKeyDictionary[socket.socket, _End]()
        self._listeners: dict[Address, socket.socket] = {}
        self._transports: dict[Address, _Datagrams] = {}
        self._ports = itertools.cycle(range(32768, 61000))
        self._cuts = Counter[Link]()
        self._cut_since_s: dict[Link, float] = {}
        self._changed = trio.Event()

    def is_open(self, one: str, other: str) -> bool:
        """Return whether packets pass in both directions."""
        return not (self._cuts[one, other] or self._cuts[other, one])

    def cut(self, links: Collection[Link]) -> None:
        """Call it in the loop. Each cut of a link needs its own `restore`."""
        for link in links:
            self._cuts[link] += 1
            self._cut_since_s.setdefault(link, trio.current_time())
        self._loop.nursery.start_soon(self._expire_connections)

    def restore(self, links: Collection[Link]) -> None:
        for link in links:
            self._cuts[link] -= 1
            if not self._cuts[link]:
                del self._cut_since_s[link]
        self._notify()

    def break_connections(self, links: Collection[Link]) -> None:
        """End the connections over these links, and drop the data that was under way."""
        for connection, end in list(self._ends.items()):
            if end.peer is not None and not {(end.peer[0], end.local[0]), (end.local[0], end.peer[0])}.isdisjoint(
                links
            ):
                end.is_broken = True
                connection.shutdown(socket.SHUT_RDWR)
                with suppress(ConnectionError):
                    while os.read(connection.fileno(), 1 << 20):
                        pass
        self._notify()

    async def _expire_connections(self) -> None:
        began_s = trio.current_time()
        await trio.sleep(KEEPALIVE_S)
        self.break_connections([link for link, since_s in self._cut_since_s.items() if since_s <= began_s])

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def install(self, patch: pytest.MonkeyPatch) -> None:
        self._replace_sockets(patch)
        self._delay_packets(patch)

        async def bind(address: Address) -> _Datagrams:
            await trio.lowlevel.checkpoint()
            if address in self._transports:
                raise _make_error(errno.EADDRINUSE)
            self._transports[address] = _Datagrams(address, self._transports, self._cuts)
            return self._transports[address]

        patch.setattr(UdpTransport, "bind", bind)

    def _replace_sockets(self, patch: pytest.MonkeyPatch) -> None:
        def replace_by_address(name: str, simulated: Callable[[socket.socket, Address], None]) -> None:
            real = getattr(socket.socket, name)

            def choose(connection: socket.socket, address: Any) -> None:
                is_tcp = connection.family == socket.AF_INET and connection.type == socket.SOCK_STREAM
                (simulated if is_tcp and str(address[0]).startswith(BLOCK) else real)(connection, address)

            patch.setattr(socket.socket, name, choose)

        def replace(name: str, simulated: Callable[..., Any]) -> None:
            real = getattr(socket.socket, name)

            def choose(connection: socket.socket, *arguments: Any) -> Any:
                return (simulated if connection in self._ends else real)(connection, *arguments)

            patch.setattr(socket.socket, name, choose)

        accept, close, send = trio._socket._SocketType.accept, socket.socket.close, socket.socket.send

        async def accept_connection(listener: Any) -> tuple[trio.socket.SocketType, Any]:
            if (end := self._ends.get(listener._sock)) is None:
                return await accept(listener)
            await trio.lowlevel.wait_readable(listener)
            os.eventfd_read(listener.fileno())
            accepted = end.backlog.popleft()
            return trio.socket.from_stdlib_socket(accepted), accepted.getpeername()

        def close_end(connection: socket.socket) -> None:
            end = self._ends.pop(connection)
            if self._listeners.get(end.local) is connection:
                del self._listeners[end.local]
            for waiting in end.backlog:
                waiting.close()
            close(connection)
            if end.is_held:
                end.is_broken = True
                self._notify()

        def wait_and_send(connection: socket.socket, data: bytes, flags: int = 0) -> int:
            if connection.gettimeout() == 0:
                return send(connection, data, flags)
            if not _is_writable(connection) and not self._loop.run(_wait_writable, connection):
                raise TimeoutError("timed out")
            return send(connection, data, flags | socket.MSG_DONTWAIT)

        def send_all(connection: socket.socket, data: bytes) -> None:
            rest = memoryview(data)
            while rest:
                rest = rest[connection.send(rest) :]

        replace_by_address("bind", self._bind)
        replace_by_address("connect", self._connect)
        replace("listen", self._listen)
        patch.setattr(trio._socket._SocketType, "accept", accept_connection)
        replace("getsockname", lambda connection: self._ends[connection].local)
        replace("getpeername", lambda connection: self._ends[connection].peer)
        replace("setsockopt", lambda *_: None)
        replace("close", close_end)
        replace("send", wait_and_send)
        replace("sendall", send_all)

    def _delay_packets(self, patch: pytest.MonkeyPatch) -> None:
        """The peer channel waits for a socket before each read, so it is enough to prolong that wait."""
        connect, wait_readable = trio._socket._SocketType.connect, trio.lowlevel.wait_readable

        async def connect_when_open(connection: Any, address: Any) -> None:
            while (host := current_host.get()) is not None and not self.is_open(host.address, address[0]):
                await self._changed.wait()
            await connect(connection, address)

        async def wait_for_packets(connection: Any) -> None:
            await wait_readable(connection)
            end = self._ends.get(connection._sock) if isinstance(connection, trio.socket.SocketType) else None  # type: ignore[attr-defined]
            if end is None or end.peer is None or _CLIENT in (end.local[0], end.peer[0]):
                return
            await trio.sleep(self._get_lag_s())
            while self._cuts[end.peer[0], end.local[0]] and not end.is_broken and connection.fileno() >= 0:
                end.is_held = True
                await self._changed.wait()

        patch.setattr(trio._socket._SocketType, "connect", connect_when_open)
        patch.setattr(trio.lowlevel, "wait_readable", wait_for_packets)

    def _bind(self, connection: socket.socket, address: Address) -> None:
        if address in self._listeners:
            raise _make_error(errno.EADDRINUSE)
        self._ends[connection] = _End((address[0], address[1] or next(self._ports)))

    def _listen(self, listener: socket.socket, backlog: int = 0) -> None:
        # It is readable for as long as connections wait.
        _replace_descriptor(listener, os.eventfd(0, os.EFD_SEMAPHORE))
        self._listeners[self._ends[listener].local] = listener

    def _connect(self, connection: socket.socket, address: Address) -> None:
        if (listener := self._listeners.get(address)) is None:
            raise _make_error(errno.ECONNREFUSED)
        host = current_host.get()
        local = _CLIENT if host is None else host.address, next(self._ports)
        ours, theirs = (each.detach() for each in socket.socketpair())
        _replace_descriptor(connection, ours)
        accepted = socket.socket(socket.AF_INET, socket.SOCK_STREAM, 0, theirs)
        self._ends[connection], self._ends[accepted] = _End(local, address), _End(address, local)
        self._ends[listener].backlog.append(accepted)
        os.eventfd_write(listener.fileno(), 1)


class _Datagrams:
    """Stands in for the `UdpTransport` of gossip."""

    def __init__(self, address: Address, transports: dict[Address, _Datagrams], cuts: Counter[Link]) -> None:
        self.address = address
        self._transports = transports
        self._cuts = cuts
        self._arrivals, self._arrived = trio.open_memory_channel[tuple[bytes, Address]](math.inf)

    async def send(self, datagram: bytes, target: Address) -> None:
        receiver = self._transports.get((target[0], target[1]))
        if receiver is not None and not self._cuts[self.address[0], target[0]]:
            receiver._arrivals.send_nowait((datagram, self.address))

    async def receive(self) -> tuple[bytes, Address]:
        return await self._arrived.receive()

    def receive_nowait(self) -> tuple[bytes, Address] | None:
        with suppress(trio.WouldBlock):
            return self._arrived.receive_nowait()
        return None

    def close(self) -> None:
        if self._transports.get(self.address) is self:
            del self._transports[self.address]

    async def __aenter__(self) -> _Datagrams:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


def _replace_descriptor(connection: socket.socket, descriptor: int) -> None:
    os.dup2(descriptor, connection.fileno(), inheritable=False)
    os.close(descriptor)
    connection.settimeout(connection.gettimeout())


def _is_writable(connection: socket.socket) -> bool:
    poll = select.poll()
    poll.register(connection, select.POLLOUT)
    return bool(poll.poll(0))


async def _wait_writable(connection: socket.socket) -> bool:
    with trio.move_on_after(connection.gettimeout() or math.inf):
        await trio.lowlevel.wait_writable(connection)
        return True
    return False


def _make_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))
