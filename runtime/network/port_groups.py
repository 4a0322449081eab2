"""The part of the routing mesh that serves port groups (large port ranges that lead to the same replicas).

Each group has its own balancer and proxy, and one `GroupSockets` manages the sockets of all groups.
"""

import errno
import socket
from collections.abc import Callable, Iterable
from functools import partial

import structlog

from consensus.model.published_port import PublishedPort
from runtime.backoff import Backoff
from runtime.network.balancer import Balancer
from runtime.network.fd_budget import FileDescriptorBudget
from runtime.network.frontends import ALL_IPV6, PortGroup
from runtime.network.port_failures import PortOpenFailureReporter
from runtime.network.port_group_proxy import PortGroupProxy
from runtime.network.port_group_sockets import BindTarget, GroupSockets, UnopenablePortSet
from runtime.network.routes import Route

log = structlog.get_logger()


class _ServedGroup:
    """A port group that this node serves.

    `in_kernel` says whether kernel rules redirect its clients, so that it works without its ports' own sockets.
    """

    def __init__(self, balancer: Balancer, proxy: PortGroupProxy) -> None:
        self.balancer = balancer
        self.proxy = proxy
        self.in_kernel = False
        self.has_ipv6 = False


class PortGroups:
    """Opens and closes the published ports of this node's port groups.

    Args:
        closed: reports published ports that clients cannot reach.
        set_taken: called with the published ports on which other programs listen.

    Attributes:
        sockets: the sockets of the published groups.
    """

    def __init__(
        self,
        bind_address: str,
        files: FileDescriptorBudget,
        backoff: Backoff,
        *,
        closed: PortOpenFailureReporter | None,
        set_taken: Callable[[frozenset[PublishedPort]], None],
    ) -> None:
        self._closed = closed
        self._set_taken = set_taken
        self._served: dict[PortGroup, _ServedGroup] = {}
        self._published: dict[BindTarget, list[_ServedGroup]] = {}
        self._last_report: tuple[list[UnopenablePortSet], frozenset[PublishedPort]] = [], frozenset()
        self.sockets = GroupSockets(
            bind_address, files, backoff, ready=self._handle_ready_socket, report=self._report_closed_ports
        )

    def handle_redirected_socket(self, group: PortGroup, gateway: socket.socket) -> None:
        """Accept one connection or datagram from the socket to which the kernel redirects all ports of `group`."""
        if (served := self._served.get(group)) is not None:
            served.proxy.handle_ready_socket(gateway)

    def put(
        self,
        group: PortGroup,
        route: Route,
        make: Callable[[], tuple[Balancer, PortGroupProxy]],
        *,
        in_kernel: bool,
        has_ipv6: bool,
    ) -> None:
        """Add or update `group` with `route`; its ports are opened at the next `apply_port_changes`.

        `make` creates the balancer and proxy if the group is new. `has_ipv6` says whether its ports also get IPv6
        sockets, at `ALL_IPV6`.
        """
        if group not in self._served:
            self._served[group] = _ServedGroup(*make())
        self._served[group].balancer.set_route(route)
        self._served[group].in_kernel = in_kernel
        self._served[group].has_ipv6 = has_ipv6

    def remove(self, group: PortGroup) -> None:
        if (served := self._served.pop(group, None)) is not None:
            served.proxy.end_udp_flows()

    def apply_port_changes(self) -> None:
        """Open and close ports to match the groups that were added or removed."""
        self._published = {}
        for group, served in self._served.items():
            if isinstance(group.first, PublishedPort):
                self._published.setdefault((group.protocol, group.first.address), []).append(served)
            if served.has_ipv6:
                self._published.setdefault((group.protocol, ALL_IPV6), []).append(served)
        self.sockets.set_desired_ports(
            {place: _collect_port_numbers(groups) for place, groups in self._published.items()}
        )

    async def run(self) -> None:
        """Keep the groups' sockets open and serve them, until cancelled."""
        try:
            await self.sockets.run()
        finally:
            self._report_closed_ports([], frozenset())

    def _handle_ready_socket(self, port: PublishedPort, ready: socket.socket) -> None:
        """Pass a ready socket to its group's proxy. A port in no group is ignored, since it is about to be closed."""
        for served in self._published.get((port.protocol, port.address), ()):
            if port.host_port in served.proxy.group.numbers:
                served.proxy.handle_ready_socket(ready, port.host_port)
                return

    def _report_closed_ports(self, closed: list[UnopenablePortSet], taken: frozenset[PublishedPort]) -> None:
        """Log and report the ports that could not be opened.

        A port without a socket is not a problem if the kernel redirects it, unless another program listens on it.
        """
        for ports in closed:
            if ports not in self._last_report[0]:
                first = PublishedPort(min(ports.numbers), *ports.place)
                reason = errno.errorcode.get(ports.errno, "")
                log.warning("ports_not_open", first=str(first), count=len(ports.numbers), reason=reason)
        self._last_report = closed, taken
        self._set_taken(taken)
        if self._closed is not None:
            self._closed.set_group_failures(
                part for ports in closed for part in self._select_unreachable_ports(ports, taken)
            )

    def _select_unreachable_ports(
        self, ports: UnopenablePortSet, taken: Iterable[PublishedPort]
    ) -> list[UnopenablePortSet]:
        if ports.place[1] == ALL_IPV6:
            return [ports]
        held = ports.numbers & {port.host_port for port in taken if (port.protocol, port.address) == ports.place}
        redirected = _collect_port_numbers(
            served for served in self._published.get(ports.place, ()) if served.in_kernel
        )
        closed_set = partial(UnopenablePortSet, ports.place)
        if ports.errno == errno.EADDRINUSE:
            return [closed_set(ports.errno, held | (ports.numbers - redirected))]
        return [closed_set(errno.EADDRINUSE, held), closed_set(ports.errno, ports.numbers - redirected - held)]


def _collect_port_numbers(groups: Iterable[_ServedGroup]) -> frozenset[int]:
    return frozenset().union(*(served.proxy.group.numbers for served in groups))
