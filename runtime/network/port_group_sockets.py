"""The listening sockets of all published port groups (large port ranges), served by a single task.

A task for each of 10,000 sockets would take a hundred MB, and starting or cancelling them would block the event loop.
Sockets belong to ports, not to groups, so they stay open while a deployment splits or extends a range.
"""

import errno
import select
import socket
from collections.abc import Callable, Iterable, Mapping, Set

import structlog
import trio
from msgspec import Struct

from consensus.cooperative_steps import split_work
from consensus.model.published_port import PublishedPort
from runtime.backoff import Backoff
from runtime.network import udp_reply_source
from runtime.network.fd_budget import FileDescriptorBudget
from runtime.network.frontends import ALL_IPV6
from runtime.network.host_ports import list_listening_ports
from runtime.network.tcp_proxy import IP_FREEBIND

log = structlog.get_logger()

BindTarget = tuple[str, str]
"""A protocol and a bind address for published ports. The address may be "" for the daemon's own, or `ALL_IPV6`."""
_BACKLOG = 512
_READY_PER_STEP = 64
_SOCKET_WORK = 10


class UnopenablePortSet(Struct, frozen=True):
    """Ports with the same protocol and address that could not be opened for the same reason.

    `errno` is EMFILE if the file descriptor budget is exhausted.
    """

    place: BindTarget
    errno: int
    numbers: frozenset[int]


def open_bound_socket(host: str, port: int, protocol: str) -> socket.socket:
    """Return a non-blocking socket bound to an address that this machine need not have yet. Raises OSError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    opened = socket.socket(family, socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM)
    try:
        opened.setblocking(False)
        opened.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        if family == socket.AF_INET6:
            opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if protocol == "tcp":
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        else:
            opened.setsockopt(*udp_reply_source.get_pktinfo_option(family))
        opened.bind((host, port))
        if protocol == "tcp":
            opened.listen(_BACKLOG)
    except BaseException:
        opened.close()
        raise
    return opened


class GroupSockets:
    """Keeps the desired ports open, and retries the ports that it could not open.

    Args:
        bind_address: the address to bind for ports that are published on all addresses.
        ready: called to accept one connection or datagram from a port's socket.
        report: called with the ports that could not be opened, and the subset on which another program listens.
    """

    def __init__(
        self,
        bind_address: str,
        files: FileDescriptorBudget,
        backoff: Backoff,
        *,
        ready: Callable[[PublishedPort, socket.socket], None],
        report: Callable[[list[UnopenablePortSet], frozenset[PublishedPort]], None],
    ) -> None:
        self._bind_address = bind_address
        self._files = files
        self._backoff = backoff
        self._ready = ready
        self._report = report
        self._wanted: Mapping[BindTarget, Set[int]] = {}
        self._open: dict[BindTarget, dict[int, socket.socket]] = {}
        self._by_descriptor: dict[int, tuple[PublishedPort, socket.socket]] = {}
        self._changed = trio.Event()
        self._closed_some = trio.Event()

    def set_desired_ports(self, ports: Mapping[BindTarget, Set[int]]) -> None:
        if ports != self._wanted:
            self._wanted = ports
            self._changed.set()

    def is_desired(self, number: int, protocol: str) -> bool:
        """Return whether this port should be open on all addresses."""
        return number in self._wanted.get((protocol, ""), ())

    def is_open(self, port: PublishedPort) -> bool:
        return port.host_port in self._open.get((port.protocol, port.address), ())

    def list_port_numbers(self, protocol: str) -> set[int]:
        """Return the port numbers that are desired or still open, on any address."""
        known: Iterable[tuple[BindTarget, Iterable[int]]] = (*self._wanted.items(), *self._open.items())
        return set().union(*(numbers for place, numbers in known if place[0] == protocol))

    async def wait_until_port_released(self, port: PublishedPort) -> None:
        """Wait until every obsolete socket with the same number as `port` has been closed."""
        number = port.host_port
        while any(
            place[0] == port.protocol and number in sockets and number not in self._wanted.get(place, ())
            for place, sockets in self._open.items()
        ):
            await self._closed_some.wait()

    async def run(self) -> None:
        """Run until cancelled, and then close all sockets."""
        with select.epoll() as poller:
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._dispatch_ready_sockets, poller)
                    await self._reconcile_sockets(poller)
            finally:
                with trio.CancelScope(shield=True):
                    await self._close_except({}, poller)

    async def _dispatch_ready_sockets(self, poller: select.epoll) -> None:
        while True:
            await trio.lowlevel.wait_readable(poller)
            for descriptor, _ in poller.poll(0, _READY_PER_STEP):
                self._ready(*self._by_descriptor[descriptor])

    async def _reconcile_sockets(self, poller: select.epoll) -> None:
        while True:
            self._changed = trio.Event()
            wanted = self._wanted
            await self._close_except(wanted, poller)
            closed: list[UnopenablePortSet] = []
            # IPv6 gets the file descriptors that IPv4 leaves over.
            for place in sorted(wanted, key=lambda place: place[1] == ALL_IPV6):
                closed += await self._open_missing(place, wanted[place], poller)
            self._report(closed, await self._find_ports_held_by_others(closed))
            with trio.move_on_after(self._backoff.next_delay_s() if closed else float("inf")):
                await self._changed.wait()
                self._backoff.reset()

    async def _close_except(self, wanted: Mapping[BindTarget, Set[int]], poller: select.epoll) -> None:
        for place, sockets in list(self._open.items()):
            for piece in split_work(sockets.keys() - wanted.get(place, ()), weight=_SOCKET_WORK):
                for number in piece:
                    self._close(sockets.pop(number), poller)
                await trio.lowlevel.checkpoint()
            if not sockets:
                del self._open[place]
        self._closed_some.set()
        self._closed_some = trio.Event()

    def _close(self, opened: socket.socket, poller: select.epoll) -> None:
        # A child process that is being started has a copy, which would keep the socket in the poller.
        poller.unregister(opened)
        del self._by_descriptor[opened.fileno()]
        opened.close()
        self._files.release(1)

    async def _open_missing(
        self, place: BindTarget, numbers: Set[int], poller: select.epoll
    ) -> list[UnopenablePortSet]:
        sockets = self._open.setdefault(place, {})
        missing = sorted(numbers - sockets.keys())
        failed: dict[int, list[int]] = {}
        for piece in split_work(missing, weight=_SOCKET_WORK):
            for number in piece:
                try:
                    sockets[number] = self._open_port(PublishedPort(number, *place), poller)
                except OSError as error:
                    failed.setdefault(error.errno or 0, []).append(number)
            await trio.lowlevel.checkpoint()
        return [UnopenablePortSet(place, code, frozenset(numbers)) for code, numbers in failed.items()]

    def _open_port(self, port: PublishedPort, poller: select.epoll) -> socket.socket:
        """Open one port's socket, charge it to the file descriptor budget and register it. Raises OSError."""
        self._files.acquire(1, for_group=True)
        opened = None
        try:
            opened = open_bound_socket(port.address or self._bind_address, port.host_port, port.protocol)
            poller.register(opened, select.EPOLLIN)
        except OSError:
            if opened is not None:
                opened.close()
            self._files.release(1)
            raise
        self._by_descriptor[opened.fileno()] = port, opened
        return opened

    async def _find_ports_held_by_others(self, closed: Iterable[UnopenablePortSet]) -> frozenset[PublishedPort]:
        """Return the ports that could not be opened because another program listens on them.

        A port that is in use may merely be the source port of a connection, which the kernel's forwarding rules do not
        harm.
        """
        taken: set[PublishedPort] = set()
        for ports in closed:
            protocol, address = ports.place
            if address == ALL_IPV6:
                # A search of the listeners would find this daemon's own sockets for IPv4.
                held = ports.numbers if ports.errno == errno.EADDRINUSE else ()
                taken.update(PublishedPort(number, protocol, address) for number in held)
                continue
            try:
                numbers = await trio.to_thread.run_sync(
                    list_listening_ports, address or self._bind_address, protocol, ports.numbers.__contains__
                )
            except OSError as error:
                log.warning("ports_not_looked_at", reason=str(error))
                numbers = set(ports.numbers) if ports.errno == errno.EADDRINUSE else set()
            taken.update(PublishedPort(number, protocol, address) for number in numbers)
        return frozenset(taken)
