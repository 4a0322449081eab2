"""The routes of services' virtual IP addresses that forward all ports and protocols to replicas. Does no I/O.

Only the kernel can serve these routes; the userspace proxy cannot. The ports that a service declares have their own
routes, which take precedence.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from consensus.cooperative_steps import Steps
from consensus.model.overlay_network import Network, in_ranges
from consensus.model.service import Service, Strategy
from consensus.queries.network.endpoints import list_traffic_targets, resolves_to_virtual_ip
from consensus.store.state import State
from runtime.network.route_table import list_affected_services
from runtime.network.routes import Backend, Route, make_backend, make_balancing_policy
from runtime.network.weights import compute_weights
from runtime.supervision.error_boundary import PersistentErrorBoundary

SAME_PORT = 0
"""The backend port that means "the same port that the client connected to"."""


class AllPortsRouteTable:
    """The all-ports route of each virtual IP address, in `routes`, updated incrementally."""

    def __init__(self) -> None:
        self.routes: dict[str, Route] = {}
        self._state = State()
        self._address_by_service: dict[str, str] = {}
        self._services = PersistentErrorBoundary("address of service")

    def update_in_steps(self, state: State, touched_apps: Iterable[str]) -> Steps[set[str]]:
        """Recompute the services that may have changed, and return the addresses that were added, removed or changed.

        `touched_apps` are the apps written to since the last call.
        """
        before, self._state = self._state, state
        changed: set[str] = set()
        for name in list_affected_services(before, state, touched_apps) | self._services.failed:
            changed |= self._recompute_service_route(name)
            yield
        return changed

    def _recompute_service_route(self, name: str) -> set[str]:
        old: dict[str, Route] = {}
        address = self._address_by_service.pop(name, "")
        # Another service may have got the address of a deleted one.
        if address in self.routes and self.routes[address].service == name:
            old[address] = self.routes.pop(address)
        new: dict[str, Route] = {}
        service = self._state.services.get(name)
        with self._services.guard(name):
            if service is not None and resolves_to_virtual_ip(self._state, service):
                new[service.virtual_ip] = _build_all_ports_route(self._state, service)
                self._address_by_service[name] = service.virtual_ip
        self.routes |= new
        return set() if old == new else {*old, *new}


def _build_all_ports_route(state: State, service: Service) -> Route:
    """Build a service's all-ports route.

    Replicas outside the overlay network are omitted: only the proxy can reach them, and only on declared ports.
    """
    ranges = (Network() if state.cluster is None else state.cluster.network).ranges
    tasks = []
    backends: list[Backend] = []
    for task in list_traffic_targets(state, service):
        backend = make_backend(task, SAME_PORT)
        if backend is not None and in_ranges(ranges, backend.address):
            tasks.append(task)
            backends.append(backend)
    policy = make_balancing_policy(service)
    if policy.sticky_s:
        # The kernel's nearest match for session affinity.
        policy = replace(policy, strategy=Strategy.IP_HASH)
    return Route(service.name, policy, tuple(backends), compute_weights(state, service, tasks, 0))
