"""Compute a service's load balancer routes: the backends and weights behind each frontend. Does no I/O.

A frontend is a published port or a port of the service's virtual IP address.
"""

import ipaddress
from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from consensus.cooperative_steps import Steps, run_steps_to_completion, split_work
from consensus.model.app import App
from consensus.model.service import GivenEndpoint, Service, ServicePort, Strategy
from consensus.model.sizes_and_durations import duration_s
from consensus.model.task import Task
from consensus.queries.network.endpoints import is_endpoint
from consensus.store.state import State
from runtime.network.frontends import Frontend as Frontend
from runtime.network.frontends import VirtualAddressPort as VirtualAddressPort
from runtime.network.port_layout import FrontendMapping, PublishOptions, Variant, compute_port_layout
from runtime.network.weights import compute_weights


class Backend(Struct, frozen=True):
    """A replica that accepts requests, or an external endpoint configured on the service.

    External endpoints have an empty `node_id`: every node dials them itself. A replica's `address` and `port` are
    valid on its own node only, or on every node if the overlay is on.
    """

    task_id: str
    node_id: str
    container_port: int
    address: str
    port: int


class BalancingPolicy(Struct, frozen=True, kw_only=True):
    """How connections to a frontend are distributed.

    Attributes:
        sticky_s: how long a client stays with its backend; 0 disables session affinity.
        checked: whether the service has a health check.
    """

    strategy: str = Strategy.ROUND_ROBIN
    sticky_s: float = 0.0
    prefer_local: bool = False
    proxy_protocol: bool = False
    unhealthy_threshold: int = 3
    checked: bool = False


class Route(Struct, frozen=True):
    """The backends of a frontend; `weights` is parallel to `backends`. A backend of weight 0 gets no connections."""

    service: str
    policy: BalancingPolicy
    backends: tuple[Backend, ...]
    weights: tuple[int, ...]
    exposure: PublishOptions = PublishOptions()


def restrict_host_mode_route(route: Route, node_id: str) -> Route:
    """Return the route as served by `node_id`: for a port in `host` mode, only that node's own replicas remain.

    A userspace proxy would hide the client's address from those replicas, so the balancing policy is replaced by the
    closest one that the kernel supports. The exception is a policy with the PROXY protocol, which is kept because that
    protocol passes the client's address on.
    """
    if not route.exposure.is_local:
        return route
    pairs = zip(route.backends, route.weights, strict=True)
    own = {backend: weight for backend, weight in pairs if backend.node_id == node_id and weight}
    policy = route.policy
    if policy.sticky_s:
        policy = replace(policy, strategy=Strategy.IP_HASH, sticky_s=0.0)
    elif policy.strategy == Strategy.LEAST_CONNECTIONS:
        policy = replace(policy, strategy=Strategy.WEIGHTED_ROUND_ROBIN)
    return replace(route, policy=policy, backends=tuple(own), weights=tuple(own.values()))


def make_backend(task: Task, container_port: int) -> Backend | None:
    """Return the `Backend` for a container port of `task`, or None while the task has no address."""
    status = task.status
    if task.node_id is None or status.ip_address is None:
        return None
    port = status.port_map.get(container_port, container_port)
    return Backend(task.id, task.node_id, container_port, status.ip_address, port)


def make_balancing_policy(service: Service) -> BalancingPolicy:
    return BalancingPolicy(
        strategy=service.load_balancing_strategy,
        sticky_s=duration_s(service.session_timeout) if service.session_affinity == "client-ip" else 0.0,
        prefer_local=service.prefer == "local",
        proxy_protocol=service.proxy_protocol == "v2",
        unhealthy_threshold=service.unhealthy_threshold,
        checked=service.health_check is not None,
    )


def offset_backend_port(state: State, backend: Backend, offset: int) -> Backend | None:
    """Return `backend` with its container port increased by `offset`, or None if its replica is gone."""
    task = state.tasks.get(backend.task_id)
    return None if task is None else make_backend(task, backend.container_port + offset)


class ServiceRouter:
    """Computes the routes of one service, caching its port layout for as long as the specs are unchanged."""

    def __init__(self) -> None:
        self._inputs: object = None
        self._layout: list[FrontendMapping] = []

    def compute_routes(self, state: State, service: Service) -> Steps[dict[Frontend, Route]]:
        """Return the routes of all frontends of `service`, including frontends without a backend.

        Each replica is looked up in the spec of its own revision, because an outdated one may serve a frontend from
        another container port.
        """
        apps = [state.apps[app] for app in sorted(state.apps_by_service.get(service.name, ()))]
        if not service.ports and not any(app.spec.ports for app in apps):
            # Return before walking the replicas: this runs for every status report, and there may be many replicas.
            return {}
        variants, replicas = _find_serving_replicas(state, service, apps)
        specs = [
            (app.name, app.service_name, app.spec.has_alias(service.name), spec is app.spec, spec.ports)
            for app, spec in variants
        ]
        inputs = service.virtual_ip, service.ports, bool(service.endpoints), specs
        if inputs != self._inputs:
            self._layout = yield from compute_port_layout(service, variants)
            self._inputs = inputs
        policy, routes = make_balancing_policy(service), {}
        for piece in split_work(self._layout, weight=4 + len(replicas) + len(service.endpoints)):
            for port in piece:
                routes[port.frontend] = _build_route(state, service, policy, port, replicas)
            yield
        return routes


def compute_service_routes(state: State, service: Service) -> dict[Frontend, Route]:
    """Return the routes of all frontends of `service`, computed in one go and without a cache."""
    return run_steps_to_completion(ServiceRouter().compute_routes(state, service))


def _find_serving_replicas(
    state: State, service: Service, apps: Sequence[App]
) -> tuple[list[Variant], list[tuple[Task, int]]]:
    """Return the app specs with distinct port lists, and each serving task with the index of its spec."""
    variants: list[Variant] = []
    replicas: list[tuple[Task, int]] = []
    for app in apps:
        first = len(variants)
        variants.append((app, app.spec))
        index_by_revision: dict[int, int] = {}
        for task in state.list_app_tasks(app.name):
            if not is_endpoint(state, task, service.name):
                continue
            if task.revision not in index_by_revision:
                spec = state.resolve_task_spec(task)
                same = (i for i in range(first, len(variants)) if variants[i][1].ports == spec.ports)
                index = index_by_revision[task.revision] = next(same, len(variants))
                if index == len(variants):
                    variants.append((app, spec))
            replicas.append((task, index_by_revision[task.revision]))
    return variants, replicas


def _compute_weights_per_node(state: State, service: Service, tasks: Sequence[Task]) -> list[int]:
    """Compute weights separately among each node's own replicas.

    That way a node that has only replicas of a revision that is being rolled back still serves traffic.
    """
    by_node: dict[str | None, list[Task]] = {}
    for task in tasks:
        by_node.setdefault(task.node_id, []).append(task)
    weights = {node_id: iter(compute_weights(state, service, own, 0)) for node_id, own in by_node.items()}
    return [next(weights[task.node_id]) for task in tasks]


def _build_route(
    state: State, service: Service, policy: BalancingPolicy, port: FrontendMapping, replicas: Sequence[tuple[Task, int]]
) -> Route:
    reachable = [
        (task, backend)
        for task, variant in replicas
        if (target := port.targets[variant]) is not None and (backend := make_backend(task, target)) is not None
    ]
    external = (
        [] if port.external is None else [_make_external_backend(each, port.external) for each in service.endpoints]
    )
    tasks = [task for task, _ in reachable]
    if port.exposure.is_local:
        weights = (*_compute_weights_per_node(state, service, tasks), *(0 for _ in external))
    else:
        weights = compute_weights(state, service, tasks, len(external))
    return Route(service.name, policy, (*(backend for _, backend in reachable), *external), weights, port.exposure)


def _make_external_backend(endpoint: GivenEndpoint, port: ServicePort) -> Backend:
    number = endpoint.port or port.target
    assert isinstance(number, int), "refused when the service was stored"
    address = str(ipaddress.IPv4Address(endpoint.ip_address))
    return Backend(f"{address}:{number}", "", number, address, number)
