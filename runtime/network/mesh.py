"""The routing mesh: a listener on this node for every published port of the cluster.

Listeners follow this node's copy of the State. A port held by another program is reported as a problem and retried
until it can be opened or is no longer published.
"""

from __future__ import annotations

import errno
import ipaddress
import random
import zlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Set
from contextlib import contextmanager
from functools import partial

import structlog
import trio
from msgspec import Struct

from consensus.machine import Machine
from consensus.model.published_port import PublishedPort
from consensus.state import State
from runtime.backoff import Backoff
from runtime.network.balancer import Balancer
from runtime.network.closed_ports import ClosedPorts
from runtime.network.dial import SERVICE, Dialer, MeshServer
from runtime.network.nft.balance import LocalOverlay, kernel_can_balance
from runtime.network.policy_check import PolicyCheck
from runtime.network.route_table import RouteTable, affects_routes
from runtime.network.routes import Frontend, Route, ServiceAddress
from runtime.network.tcp_port import Allows, TcpPort, listen_tcp
from runtime.network.udp_port import UdpPort, bind_udp
from runtime.peers.channel import PeerCalls, PeerFailures, PeerServices
from runtime.supervision.restarts import keep_running

log = structlog.get_logger()


class MeshConfig(Struct, frozen=True, kw_only=True):
    """
    Attributes:
        bind_address: the address on which published ports are opened.
        max_connections: concurrent connections per port; more of them wait in the kernel's backlog.
        idle_s: close a connection after this long without data.
        udp_idle_s: a UDP client keeps its backend until it has been silent for this long.
        rebind_first_s, rebind_last_s: the first and longest pause between attempts to open a port.
    """

    bind_address: str = "0.0.0.0"
    max_connections: int = 4096
    idle_s: float = 3600.0
    udp_idle_s: float = 60.0
    rebind_first_s: float = 0.5
    rebind_last_s: float = 30.0


class _Listener:
    def __init__(self, balancer: Balancer) -> None:
        self.balancer = balancer
        self.scope = trio.CancelScope()


class Mesh:
    """Serves all published ports on this node, and the virtual addresses that its kernel cannot balance.

    Args:
        local_overlay: this node's part of the overlay, in which the kernel balances virtual addresses; returns None
            outside of the overlay.
        closed: reports published ports that cannot be opened.

    Attributes:
        problems: the frontends that cannot be opened now, with the error message.
        taken: the published ports among them that another program holds.
        open_ports: the frontends that are open now.
        proxied: the port on the overlay gateway where this proxy serves a virtual address or a published TCP port.
    """

    def __init__(
        self,
        *,
        node_id: str,
        machine: Machine,
        peers: PeerCalls,
        peer_failures: PeerFailures,
        rng: random.Random,
        config: MeshConfig | None = None,
        local_overlay: Callable[[State, str], LocalOverlay | None] = lambda state, node_id: None,
        closed: ClosedPorts | None = None,
    ) -> None:
        self._closed = closed
        self._machine = machine
        self._config = config or MeshConfig()
        self._is_everywhere = ipaddress.ip_address(self._config.bind_address).is_unspecified
        self._rng = rng
        self._local_overlay = local_overlay
        self._overlay: LocalOverlay | None = None
        self._policies = PolicyCheck(node_id)
        self._table = RouteTable()
        self._touched_apps: set[str] = set()
        self._node_id = node_id
        self._dialer = Dialer(node_id, peers, peer_failures=peer_failures)
        self._server = MeshServer(
            node_id,
            machine,
            peer_failures=peer_failures,
            idle_s=self._config.idle_s,
            udp_idle_s=self._config.udp_idle_s,
        )
        self._listeners: dict[Frontend, _Listener] = {}
        self._proxied_changed = trio.Event()
        self.problems: dict[Frontend, str] = {}
        self.taken: frozenset[PublishedPort] = frozenset()
        self._taken_changed = trio.Event()
        self.open_ports: set[Frontend] = set()
        self.proxied: dict[Frontend, int] = {}

    def serve(self, services: PeerServices) -> None:
        """Accept mesh streams from other nodes."""
        services.serve_stream(SERVICE, self._server.handle)

    async def proxied_changed(self) -> None:
        """Wait until `proxied` changes."""
        await self._proxied_changed.wait()

    async def taken_changed(self) -> None:
        """Wait until `taken` changes."""
        await self._taken_changed.wait()

    def has_opened(self, port: int) -> bool:
        """Whether a TCP port is published at all addresses of this node, and open."""
        return PublishedPort(port, "tcp") in self.open_ports

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled, which closes all connections."""
        self._machine.on_touch(self._touch)
        self._touched_apps |= set(self._machine.state.apps)
        try:
            async with trio.open_nursery() as nursery:
                task_status.started()
                while True:
                    index, seen = self._machine.watch.index, self._machine.state
                    self._reconcile(nursery)
                    while not affects_routes(seen, self._machine.state):
                        index = await self._machine.watch.changed(index)
        finally:
            self._machine.off_touch(self._touch)
            # The listeners have ended with the nursery, so a new run opens all ports again.
            self._table, self._listeners, self._overlay = RouteTable(), {}, None
            for frontend in list(self.problems):
                self._clear_problem(frontend)

    def _touch(self, apps: Set[str]) -> None:
        self._touched_apps |= apps

    def _reconcile(self, nursery: trio.Nursery) -> None:
        touched, self._touched_apps = self._touched_apps, set()
        state = self._machine.state
        changed = self._table.update(state, touched)
        overlay = self._local_overlay(state, self._node_id)
        if overlay != self._overlay:
            if _gateway(overlay) != _gateway(self._overlay):
                self._close([port for port in self._listeners if isinstance(port, PublishedPort) and port.address])
            self._overlay = overlay
            changed = set(self._table.routes)
        for frontend in changed:
            self._update_listener(frontend, self._table.routes.get(frontend), nursery)

    def _update_listener(self, frontend: Frontend, route: Route | None, nursery: trio.Nursery) -> None:
        listener = self._listeners.get(frontend)
        if route is None or not self._needs_proxy(frontend, route):
            self._close([frontend] if listener is not None else [])
            return
        if listener is None:
            first = zlib.crc32(self._node_id.encode())
            listener = self._listeners[frontend] = _Listener(Balancer(self._rng, first=first))
            nursery.start_soon(self._keep_open, frontend, listener, nursery)
        listener.balancer.set_route(route)

    def _close(self, frontends: Iterable[Frontend]) -> None:
        for frontend in frontends:
            self._listeners.pop(frontend).scope.cancel()

    def _needs_proxy(self, frontend: Frontend, route: Route) -> bool:
        """Published ports are always opened: the kernel redirects what it can balance before it reaches the socket.

        A daemon that listens on a single address publishes no port at another one.
        """
        if isinstance(frontend, PublishedPort):
            return self._is_everywhere or frontend.address in ("", self._config.bind_address)
        return self._overlay is not None and not kernel_can_balance(route, self._overlay)

    async def _keep_open(self, frontend: Frontend, listener: _Listener, nursery: trio.Nursery) -> None:
        backoff = Backoff(first_s=self._config.rebind_first_s, last_s=self._config.rebind_last_s)

        async def open_again_and_again() -> None:
            while True:
                try:
                    await self._open(frontend, listener, nursery)
                except OSError as error:
                    self._add_problem(frontend, error)
                    await trio.sleep(backoff.next_s())

        with listener.scope:
            await keep_running(f"port {frontend}", open_again_and_again)
        # If the frontend was published again meanwhile, its new listener owns the problem.
        if frontend not in self._listeners:
            self._clear_problem(frontend)

    async def _open(self, frontend: Frontend, listener: _Listener, nursery: trio.Nursery) -> None:
        """Serve `frontend` until cancelled. Raises OSError if its port cannot be opened."""
        address, port = self._bind_address(frontend)
        if frontend.protocol == "udp":
            sockets = await bind_udp(address, port)
            udp = UdpPort(
                frontend, listener.balancer, self._dialer, allows=self._allows(frontend), idle_s=self._config.udp_idle_s
            )
            with self._opened(frontend, sockets[0]):
                await _run_all(partial(udp.serve, socket) for socket in sockets)
        else:
            tcp_listeners = await listen_tcp(address, port)
            if isinstance(frontend, PublishedPort) and frontend.address and self._overlay is not None:
                # Firewalls let connections pass that the kernel redirects to the gateway address.
                tcp_listeners = [*await listen_tcp(self._overlay.gateway, 0), *tcp_listeners]
            tcp = TcpPort(
                frontend,
                listener.balancer,
                self._dialer,
                allows=self._allows(frontend),
                max_connections=self._config.max_connections,
                idle_s=self._config.idle_s,
            )
            with self._opened(frontend, tcp_listeners[0].socket):
                await _run_all(partial(tcp.serve, tcp_listener, nursery) for tcp_listener in tcp_listeners)

    def _bind_address(self, frontend: Frontend) -> tuple[str, int]:
        if isinstance(frontend, PublishedPort):
            return frontend.address or self._config.bind_address, frontend.host_port
        if self._overlay is None:
            raise OSError("this node has left the overlay")
        return self._overlay.gateway, 0

    def _allows(self, frontend: Frontend) -> Allows:
        return lambda client, backend: self._policies.allows(self._machine.state, client, backend, frontend)

    @contextmanager
    def _opened(self, frontend: Frontend, socket: trio.socket.SocketType) -> Iterator[None]:
        if frontend in self.problems:
            log.info("port_open_at_last", port=str(frontend))
            self._clear_problem(frontend)
        self.open_ports.add(frontend)
        if self._is_at_gateway(frontend):
            self._set_proxied(frontend, socket.getsockname()[1])
        try:
            yield
        finally:
            self.open_ports.discard(frontend)
            self._set_proxied(frontend, None)

    def _is_at_gateway(self, frontend: Frontend) -> bool:
        """Whether the first socket of `frontend` also accepts connections to the gateway address of the overlay."""
        if isinstance(frontend, ServiceAddress):
            return True
        return frontend.protocol == "tcp" and (self._overlay is not None if frontend.address else self._is_everywhere)

    def _set_proxied(self, frontend: Frontend, port: int | None) -> None:
        if port is not None:
            self.proxied[frontend] = port
        elif self.proxied.pop(frontend, None) is None:
            return
        self._proxied_changed.set()
        self._proxied_changed = trio.Event()

    def _add_problem(self, frontend: Frontend, error: OSError) -> None:
        if frontend not in self.problems:
            address, _ = self._bind_address(frontend)
            log.warning("port_not_open", port=str(frontend), address=address, reason=str(error))
        self.problems[frontend] = str(error)
        self._set_taken(frontend, taken=error.errno == errno.EADDRINUSE)
        if self._closed is not None and isinstance(frontend, PublishedPort):
            self._closed.failed(frontend, error)

    def _clear_problem(self, frontend: Frontend) -> None:
        self.problems.pop(frontend, None)
        self._set_taken(frontend, taken=False)
        if self._closed is not None and isinstance(frontend, PublishedPort):
            self._closed.resolved(frontend)

    def _set_taken(self, frontend: Frontend, *, taken: bool) -> None:
        if not isinstance(frontend, PublishedPort) or (frontend in self.taken) is taken:
            return
        self.taken = self.taken | {frontend} if taken else self.taken - {frontend}
        self._taken_changed.set()
        self._taken_changed = trio.Event()


def _gateway(overlay: LocalOverlay | None) -> str:
    return "" if overlay is None else overlay.gateway


async def _run_all(tasks: Iterable[Callable[[], Awaitable[None]]]) -> None:
    """Run `tasks` concurrently; there is one per address family."""
    async with trio.open_nursery() as nursery:
        for task in tasks:
            nursery.start_soon(task)
