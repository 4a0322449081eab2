"""The routing mesh: a listener on this node for every published port of the cluster.

The listeners follow this node's copy of the cluster state. A port held by another program is reported as a problem, and
retried until it can be opened or is no longer published.

Each single port has its own task. Port groups (large port ranges) share one task; see `port_groups`.

A port published on all addresses has a second listener for IPv6, at `ALL_IPV6`. That listener is opened, retried and
reported separately, so that IPv4 works on a machine where IPv6 does not.
"""

import errno
import ipaddress
import random
import socket
import zlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Set
from contextlib import ExitStack, contextmanager
from functools import partial

import structlog
import trio
from msgspec import Struct

from consensus.cooperative_steps import Steps
from consensus.model.published_port import ALL_IPV4, PublishedPort
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.backoff import Backoff
from runtime.network.balancer import Balancer
from runtime.network.cooperative_steps import run_steps_cooperatively
from runtime.network.dial import SERVICE, Dialer, MeshServer
from runtime.network.fd_budget import FileDescriptorBudget
from runtime.network.floating_listeners import FloatingAddressWatcher, list_unbound_addresses
from runtime.network.frontends import (
    ALL_IPV6,
    Frontend,
    PortGroup,
    SinglePort,
    VirtualAddressPort,
    first_port,
    port_address,
    port_number,
)
from runtime.network.host_ports import read_ephemeral_port_range
from runtime.network.nft.load_balancing import LocalOverlayConfig, kernel_can_balance, kernel_can_redirect
from runtime.network.policy_check import PolicyCheck
from runtime.network.port_failures import PortOpenFailureReporter
from runtime.network.port_group_proxy import PortGroupProxy
from runtime.network.port_group_sockets import open_bound_socket
from runtime.network.port_groups import PortGroups
from runtime.network.route_table import RouteTable, select_route_input_tables
from runtime.network.routes import Route, offset_backend_port
from runtime.network.tcp_proxy import BackendMapper, ClientPredicate, PolicyPredicate, TcpPortProxy, listen_tcp
from runtime.network.udp_proxy import UdpPortProxy
from runtime.peers.channel import PeerStreams
from runtime.supervision.restarts import run_with_restarts

log = structlog.get_logger()

_GATEWAY_ATTEMPTS = 200


class MeshConfig(Struct, frozen=True, kw_only=True):
    """The settings of published ports.

    Attributes:
        bind_address: the address on which published ports are opened; ``::`` for all of IPv4 and IPv6.
        max_connections: concurrent connections per port; further connections wait in the kernel's backlog. It also
            limits the connections or UDP clients of a port group, which refuses any more.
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
    def __init__(self, balancer: Balancer, *, is_ipv4_only: bool) -> None:
        self.balancer = balancer
        self.is_ipv4_only = is_ipv4_only
        self.scope = trio.CancelScope()


class Mesh:
    """The userspace proxy for this node's published ports, and for virtual addresses that the kernel cannot balance.

    Args:
        local_overlay: returns this node's overlay network configuration, or None if the node is not in the overlay. In
            the overlay, the kernel balances services' virtual addresses.
        closed: reports published ports that cannot be opened.
        admits: decides whether a client of a published port is served; None to serve all.

    Attributes:
        has_ipv6: whether ports published on all addresses are also opened for IPv6.
        problems: the frontends that currently cannot be opened, with the error message.
        taken: the published ports in `problems` that another program holds.
        taken_for_good: the ports in `taken` that the scheduler must avoid. IPv6 sockets (`ALL_IPV6`) and group ports in
            the kernel's ephemeral range are excluded, since those conflicts must not keep an app from running: on every
            node, some ports of a large range are in use as ephemeral ports.
        open_ports: the single ports that are open now, and the groups that have a socket on the overlay's gateway
            address.
        proxied: for each frontend that the kernel can redirect to this proxy, the proxy's port on the overlay's gateway
            address. Such a frontend is a virtual address, a published TCP port, or a port group.
    """

    def __init__(
        self,
        *,
        node_id: str,
        fsm: StateMachine,
        peers: PeerStreams,
        rng: random.Random,
        config: MeshConfig | None = None,
        local_overlay: Callable[[State, str], LocalOverlayConfig | None] = lambda state, node_id: None,
        closed: PortOpenFailureReporter | None = None,
        admits: ClientPredicate | None = None,
    ) -> None:
        self._admits = admits
        self._closed = closed
        self._fsm = fsm
        self._config = config or MeshConfig()
        self._is_everywhere = ipaddress.ip_address(self._config.bind_address).is_unspecified
        self.has_ipv6 = self._config.bind_address == ALL_IPV6
        self._address = ALL_IPV4 if self.has_ipv6 else self._config.bind_address
        self._floating = FloatingAddressWatcher(fsm)
        self._uncovered: tuple[str, ...] = ()
        self._rng = rng
        self._local_overlay = local_overlay
        self._overlay: LocalOverlayConfig | None = None
        self._policies = PolicyCheck(node_id)
        self._table = RouteTable(node_id)
        self._touched_apps: set[str] = set()
        self._node_id = node_id
        self._dialer = Dialer(node_id, peers)
        self._server = MeshServer(
            node_id,
            fsm,
            idle_s=self._config.idle_s,
            udp_idle_s=self._config.udp_idle_s,
        )
        self._listeners: dict[Frontend, _Listener] = {}
        self._proxied_changed = trio.Event()
        self.problems: dict[Frontend, str] = {}
        self.taken: frozenset[PublishedPort] = frozenset()
        self.taken_for_good: frozenset[PublishedPort] = frozenset()
        self._taken_singles: frozenset[PublishedPort] = frozenset()
        self._taken_in_groups: frozenset[PublishedPort] = frozenset()
        self._lasting_in_groups: frozenset[PublishedPort] = frozenset()
        self._taken_changed = trio.Event()
        self._files = FileDescriptorBudget()
        self._groups = self._make_port_groups()
        self.open_ports: set[Frontend] = set()
        self.proxied: dict[Frontend, int] = {}

    def serve(self, services: PeerStreams) -> None:
        """Accept mesh streams from other nodes."""
        services.serve_stream(SERVICE, self._server.handle)

    async def proxied_changed(self) -> None:
        """Wait until the set of frontends that the kernel can redirect to this proxy (`proxied`) changes."""
        await self._proxied_changed.wait()

    async def taken_changed(self) -> None:
        """Wait until the set of published ports that other programs hold (`taken`) changes."""
        await self._taken_changed.wait()

    def has_opened(self, port: int, ipv6: bool = False) -> bool:
        """Return whether a TCP port is published on all addresses and is open for IPv4 or, with `ipv6`, for IPv6."""
        published = PublishedPort(port, "tcp", ALL_IPV6 if ipv6 and self.has_ipv6 else "")
        return published in self.open_ports or self._groups.sockets.is_open(published)

    def list_own_port_numbers(self) -> dict[str, set[int]]:
        """Return, by protocol, the host ports that the mesh has opened, plus all host ports of port groups."""
        numbers = {protocol: self._groups.sockets.list_port_numbers(protocol) for protocol in ("tcp", "udp")}
        for port in self.open_ports:
            if isinstance(port, PublishedPort):
                numbers[port.protocol].add(port.host_port)
        return numbers

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled, which closes all connections."""
        self._fsm.add_app_change_listener(self._on_apps_changed)
        self._touched_apps |= set(self._fsm.state.apps)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._groups.run)
                task_status.started()
                while True:
                    inputs = select_route_input_tables(self._fsm.state)
                    await run_steps_cooperatively(self._reconcile(nursery))
                    await self._fsm.wait_for_change(**inputs)
        finally:
            self._fsm.remove_app_change_listener(self._on_apps_changed)
            # The listeners have ended with the nursery, so a new run opens all ports again.
            self._table, self._listeners, self._overlay = RouteTable(self._node_id), {}, None
            self._groups = self._make_port_groups()
            for frontend in list(self.problems):
                self._clear_port_open_failure(frontend)

    def _make_port_groups(self) -> PortGroups:
        address, set_taken = self._address, self._set_group_ports_held_by_others
        return PortGroups(address, self._files, self._make_backoff(), closed=self._closed, set_taken=set_taken)

    def _make_backoff(self) -> Backoff:
        return Backoff(first_s=self._config.rebind_first_s, last_s=self._config.rebind_last_s)

    def _make_balancer(self) -> Balancer:
        return Balancer(self._rng, first=zlib.crc32(self._node_id.encode()))

    def _on_apps_changed(self, apps: Set[str]) -> None:
        self._touched_apps |= apps

    def _reconcile(self, nursery: trio.Nursery) -> Steps[None]:
        touched, self._touched_apps = self._touched_apps, set()
        state = self._fsm.state
        changed = yield from self._table.update_in_steps(state, touched)
        overlay = self._local_overlay(state, self._node_id)
        if overlay != self._overlay:
            if _get_gateway_address(overlay) != _get_gateway_address(self._overlay):
                self._close_listeners([port for port in self._listeners if _has_gateway_socket(port)])
            self._overlay = overlay
            changed |= self._table.routes.keys()
        if (uncovered := list_unbound_addresses(state, (self._config.bind_address,))) != self._uncovered:
            self._uncovered = uncovered
            changed |= self._table.routes.keys()
        if groups := [frontend for frontend in changed if isinstance(frontend, PortGroup)]:
            self._update_port_groups(groups, nursery)
        for frontend in changed:
            route = self._table.routes.get(frontend)
            self._update_listener(frontend, route, nursery)
            if isinstance(frontend, PublishedPort) and not frontend.address:
                second = PublishedPort(frontend.host_port, frontend.protocol, ALL_IPV6)
                self._update_listener(second, route if self._serves_ipv6(frontend, route) else None, nursery)
            yield
        if groups:
            for frontend in self._find_gateway_port_conflicts():
                self._close_listeners([frontend])
                self._update_listener(frontend, self._table.routes[frontend], nursery)

    def _update_port_groups(self, groups: Iterable[PortGroup], nursery: trio.Nursery) -> None:
        for group in groups:
            route = self._table.routes.get(group)
            if route is None or not self._needs_proxy(group.first, route):
                self._groups.remove(group)
            else:
                in_kernel = self._overlay is not None and kernel_can_redirect(group)
                make = partial(self._make_group_proxy, group, nursery)
                self._groups.put(
                    group, route, make, in_kernel=in_kernel, has_ipv6=self._serves_ipv6(group.first, route)
                )
        self._groups.apply_port_changes()

    def _serves_ipv6(self, port: SinglePort, route: Route | None) -> bool:
        """Return whether `port` needs a second socket that listens on all IPv6 addresses."""
        is_everywhere = isinstance(port, PublishedPort) and not port.address
        return self.has_ipv6 and is_everywhere and route is not None and not route.exposure.is_ipv4_only

    def _make_group_proxy(self, group: PortGroup, nursery: trio.Nursery) -> tuple[Balancer, PortGroupProxy]:
        balancer = self._make_balancer()

        def aim(number: int) -> BackendMapper:
            return lambda backend: offset_backend_port(self._fsm.state, backend, number - port_number(group.first))

        proxy = PortGroupProxy(
            group,
            nursery,
            self._files,
            forward_tcp=lambda number, stream: self._tcp(group.port(number), balancer, aim(number)).forward(stream),
            forward_udp=lambda number, client: self._udp(group.port(number), balancer, aim(number)).forward(client),
            max_flows=self._config.max_connections,
        )
        return balancer, proxy

    def _find_gateway_port_conflicts(self) -> list[Frontend]:
        """Return the frontends whose gateway sockets occupy port numbers that a group now publishes."""
        sockets = self._groups.sockets
        return [
            frontend
            for frontend, port in self.proxied.items()
            if frontend in self._listeners and sockets.is_desired(port, frontend.protocol)
            if _has_gateway_socket(frontend)
        ]

    def _update_listener(self, frontend: Frontend, route: Route | None, nursery: trio.Nursery) -> None:
        listener = self._listeners.get(frontend)
        if route is None or not self._needs_proxy(frontend, route):
            self._close_listeners([frontend] if listener is not None else [])
            return
        is_ipv4_only = route.exposure.is_ipv4_only
        # The change affects which floating addresses it must listen on.
        if listener is not None and listener.is_ipv4_only != is_ipv4_only and not self._is_everywhere:
            self._close_listeners([frontend])
            listener = None
        if listener is None:
            listener = self._listeners[frontend] = _Listener(self._make_balancer(), is_ipv4_only=is_ipv4_only)
            nursery.start_soon(self._keep_frontend_open, frontend, listener, nursery)
        listener.balancer.set_route(route)

    def _close_listeners(self, frontends: Iterable[Frontend]) -> None:
        for frontend in frontends:
            self._listeners.pop(frontend).scope.cancel()

    def _needs_proxy(self, frontend: Frontend, route: Route) -> bool:
        """Return whether this node needs a userspace listener for the frontend.

        Published ports are opened even if the kernel balances them: the socket gets only the traffic that the kernel
        cannot redirect. If the daemon binds a single address, it opens ports only on that address and on floating IP
        addresses (which move between nodes). The listener of a group is its single gateway socket, to which the kernel
        redirects all the group's ports.

        A port in `host` mode stays closed while this node has no replica, so that the kernel refuses clients and
        external load balancers notice.
        """
        if route.exposure.is_local and not route.backends:
            return False
        if isinstance(frontend, PortGroup):
            is_proxied = self._overlay is not None and not kernel_can_balance(route, self._overlay)
            return is_proxied and kernel_can_redirect(frontend) and self._needs_proxy(frontend.first, route)
        if isinstance(frontend, PublishedPort):
            return self._is_everywhere or frontend.address in ("", self._config.bind_address, *self._uncovered)
        return self._overlay is not None and not kernel_can_balance(route, self._overlay)

    async def _keep_frontend_open(self, frontend: Frontend, listener: _Listener, nursery: trio.Nursery) -> None:
        backoff = self._make_backoff()

        async def open_again_and_again() -> None:
            while True:
                try:
                    await self._serve_frontend(frontend, listener, nursery)
                except OSError as error:
                    self._record_port_open_failure(frontend, error)
                    if error.errno == errno.EADDRINUSE and self._closed and isinstance(frontend, PublishedPort):
                        await self._closed.add_port_holder_to_message(frontend)
                    await trio.sleep(backoff.next_delay_s())

        with listener.scope:
            await run_with_restarts(f"port {frontend}", open_again_and_again)
        # If the frontend was published again meanwhile, its new listener owns the problem.
        if frontend not in self._listeners:
            self._clear_port_open_failure(frontend)

    async def _serve_frontend(self, frontend: Frontend, listener: _Listener, nursery: trio.Nursery) -> None:
        """Serve `frontend` until cancelled. Raises OSError if its port cannot be opened."""
        if isinstance(frontend, PortGroup):
            with (
                self._charge_file_budget(frontend),
                self._open_gateway_socket(frontend) as gateway,
                self._track_open_port(frontend, gateway.getsockname()[1]),
            ):
                while True:
                    await trio.lowlevel.wait_readable(gateway)
                    self._groups.handle_redirected_socket(frontend, gateway)
            return
        if isinstance(frontend, PublishedPort):
            await self._groups.sockets.wait_until_port_released(frontend)
        with self._charge_file_budget(frontend):
            if frontend.protocol == "udp":
                await self._serve_udp(frontend, listener)
            else:
                await self._serve_tcp(frontend, listener, nursery)

    async def _serve_udp(self, frontend: SinglePort, listener: _Listener) -> None:
        if isinstance(frontend, VirtualAddressPort):
            opened = self._open_gateway_socket(frontend)
        else:
            opened = open_bound_socket(*self._bind_address(frontend), "udp")
        udp = self._udp(frontend, listener.balancer)

        async def serve_at(address: str) -> None:
            await udp.serve(trio.socket.from_stdlib_socket(open_bound_socket(address, port_number(frontend), "udp")))

        with trio.socket.from_stdlib_socket(opened) as own, self._track_open_port(frontend, own.getsockname()[1]):
            await _run_concurrently(
                [partial(udp.serve, own), *self._make_floating_ip_listeners(frontend, listener, serve_at)]
            )

    async def _serve_tcp(self, frontend: SinglePort, listener: _Listener, nursery: trio.Nursery) -> None:
        with ExitStack() as opened:
            listeners = (
                [] if isinstance(frontend, VirtualAddressPort) else await listen_tcp(*self._bind_address(frontend))
            )
            for each in listeners:
                opened.enter_context(each.socket)
            # Firewalls let connections pass that the kernel redirects to the gateway address.
            if isinstance(frontend, VirtualAddressPort) or (
                _has_gateway_socket(frontend) and self._overlay is not None
            ):
                gateway = opened.enter_context(trio.socket.from_stdlib_socket(self._open_gateway_socket(frontend)))
                listeners.insert(0, trio.SocketListener(gateway))
            tcp = self._tcp(frontend, listener.balancer)

            async def serve_at(address: str) -> None:
                (floating,) = await listen_tcp(address, port_number(frontend))
                await tcp.serve(floating, nursery)

            with self._track_open_port(frontend, listeners[0].socket.getsockname()[1]):
                more = self._make_floating_ip_listeners(frontend, listener, serve_at)
                await _run_concurrently([*(partial(tcp.serve, each, nursery) for each in listeners), *more])

    def _make_floating_ip_listeners(
        self, frontend: SinglePort, listener: _Listener, serve_at: Callable[[str], Awaitable[None]]
    ) -> list[Callable[[], Awaitable[None]]]:
        """Return the task that also opens this port on floating IP addresses, if the daemon binds a single address.

        This applies only to ports published on all addresses.
        """
        if self._is_everywhere or port_address(frontend):
            return []

        async def serve_if_published(address: str) -> None:
            if listener.is_ipv4_only and ":" in address:
                await trio.sleep_forever()
            await serve_at(address)

        return [partial(self._floating.serve_floating_addresses, (self._config.bind_address,), serve_if_published)]

    def _open_gateway_socket(self, frontend: Frontend) -> socket.socket:
        """Open a socket on a free port of the gateway address, avoiding ports that a group publishes if possible.

        Raises OSError.
        """
        if self._overlay is None:
            raise OSError("this node has left the overlay")
        for _ in range(_GATEWAY_ATTEMPTS):
            opened = open_bound_socket(self._overlay.gateway, 0, frontend.protocol)
            if not self._groups.sockets.is_desired(opened.getsockname()[1], frontend.protocol):
                return opened
            opened.close()
        return open_bound_socket(self._overlay.gateway, 0, frontend.protocol)

    @contextmanager
    def _charge_file_budget(self, frontend: Frontend) -> Iterator[None]:
        """Charge the sockets of `frontend` to the file descriptor budget. Raises OSError if it is exhausted."""
        port = first_port(frontend)
        count = 2 if isinstance(port, PublishedPort) and _has_gateway_socket(port) else 1
        self._files.acquire(count)
        try:
            yield
        finally:
            self._files.release(count)

    def _tcp(self, port: SinglePort, balancer: Balancer, aim: BackendMapper = lambda backend: backend) -> TcpPortProxy:
        config, allows = self._config, self._make_policy_predicate(port)
        return TcpPortProxy(
            port,
            balancer,
            self._dialer,
            admits=self._admits if isinstance(port, PublishedPort) else None,
            allows=allows,
            max_connections=config.max_connections,
            idle_s=config.idle_s,
            aim=aim,
        )

    def _udp(self, port: SinglePort, balancer: Balancer, aim: BackendMapper = lambda backend: backend) -> UdpPortProxy:
        return UdpPortProxy(
            port,
            balancer,
            self._dialer,
            admits=self._admits if isinstance(port, PublishedPort) else None,
            allows=self._make_policy_predicate(port),
            idle_s=self._config.udp_idle_s,
            aim=aim,
        )

    def _bind_address(self, frontend: Frontend) -> tuple[str, int]:
        if isinstance(frontend, PublishedPort):
            return frontend.address or self._address, frontend.host_port
        return _get_gateway_address(self._overlay), 0

    def _make_policy_predicate(self, frontend: Frontend) -> PolicyPredicate:
        return lambda client, backend: self._policies.allows(self._fsm.state, client, backend, frontend)

    @contextmanager
    def _track_open_port(self, frontend: Frontend, port: int) -> Iterator[None]:
        if frontend in self.problems:
            log.info("port_open_at_last", port=str(frontend))
            self._clear_port_open_failure(frontend)
        self.open_ports.add(frontend)
        if self._accepts_gateway_connections(frontend):
            self._set_proxy_gateway_port(frontend, port)
        try:
            yield
        finally:
            # A successor of this listener may be open at another port of the gateway already.
            if self.proxied.get(frontend, port) == port:
                self.open_ports.discard(frontend)
                self._set_proxy_gateway_port(frontend, None)

    def _accepts_gateway_connections(self, frontend: Frontend) -> bool:
        """Return whether the first socket of `frontend` also accepts connections to the overlay's gateway address."""
        if not isinstance(frontend, PublishedPort):
            return True
        if frontend.address:
            return frontend.protocol == "tcp" and _has_gateway_socket(frontend) and self._overlay is not None
        return frontend.protocol == "tcp" and self._is_everywhere

    def _set_proxy_gateway_port(self, frontend: Frontend, port: int | None) -> None:
        if port is not None:
            self.proxied[frontend] = port
        elif self.proxied.pop(frontend, None) is None:
            return
        self._proxied_changed.set()
        self._proxied_changed = trio.Event()

    def _record_port_open_failure(self, frontend: Frontend, error: OSError) -> None:
        if frontend not in self.problems:
            address, _ = self._bind_address(frontend)
            log.warning("port_not_open", port=str(frontend), address=address, reason=str(error))
        self.problems[frontend] = str(error)
        self._set_port_held_by_other_program(frontend, taken=error.errno == errno.EADDRINUSE)
        if self._closed is not None and isinstance(frontend, PublishedPort):
            self._closed.record_failure(frontend, error)

    def _clear_port_open_failure(self, frontend: Frontend) -> None:
        self.problems.pop(frontend, None)
        self._set_port_held_by_other_program(frontend, taken=False)
        if self._closed is not None and isinstance(frontend, PublishedPort):
            self._closed.resolved(frontend)

    def _set_port_held_by_other_program(self, frontend: Frontend, *, taken: bool) -> None:
        if not isinstance(frontend, PublishedPort) or (frontend in self._taken_singles) is taken:
            return
        self._taken_singles ^= {frontend}
        self._update_ports_held_by_others()

    def _set_group_ports_held_by_others(self, taken: frozenset[PublishedPort]) -> None:
        if taken == self._taken_in_groups:
            return
        try:
            ephemeral = read_ephemeral_port_range()
        except OSError as error:
            log.warning("ports_not_looked_at", reason=str(error))
            ephemeral = range(0)
        self._taken_in_groups = taken
        self._lasting_in_groups = frozenset(port for port in taken if port.host_port not in ephemeral)
        self._update_ports_held_by_others()

    def _update_ports_held_by_others(self) -> None:
        self.taken = self._taken_singles | self._taken_in_groups
        lasting = self._taken_singles | self._lasting_in_groups
        self.taken_for_good = frozenset(port for port in lasting if port.address != ALL_IPV6)
        self._taken_changed.set()
        self._taken_changed = trio.Event()


def _has_gateway_socket(frontend: Frontend) -> bool:
    """Return whether the listener of `frontend` may have a separate socket on the overlay's gateway address."""
    return not isinstance(frontend, PublishedPort) or frontend.address not in ("", ALL_IPV6)


def _get_gateway_address(overlay: LocalOverlayConfig | None) -> str:
    return "" if overlay is None else overlay.gateway


async def _run_concurrently(tasks: Iterable[Callable[[], Awaitable[None]]]) -> None:
    """Run `tasks` concurrently, and wait for all of them."""
    async with trio.open_nursery() as nursery:
        for task in tasks:
            nursery.start_soon(task)
