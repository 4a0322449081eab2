"""API views of services, with their DNS names and endpoints."""

from collections.abc import Iterator

from msgspec import Struct

from api.views.container import get_display_health
from consensus.encoding.timestamp import format_utc
from consensus.model.health_check import HealthCheck
from consensus.model.namespace import domain, strip_namespace
from consensus.model.service import Protocol, Service, ServiceCheck, ServicePort
from consensus.model.sizes_and_durations import Duration
from consensus.model.task import Health, Task, TaskState
from consensus.queries.network.endpoints import is_endpoint
from consensus.store.state import State


class Endpoint(Struct, frozen=True):
    """An endpoint of a service: either a replica's port, or a user-supplied address that has no container.

    Attributes:
        port: null for a replica without ports.
    """

    container_id: str | None
    ip_address: str | None
    port: int | None


class EndpointDetail(Struct, frozen=True):
    """An endpoint of a service, with its node and health."""

    container_id: str | None
    ip_address: str | None
    port: int | None
    node_id: str | None
    health: str


class ServiceHealthCheck(Struct, frozen=True, kw_only=True):
    """The health check of a service.

    Attributes:
        path: the URL path, for http and https checks.
        command: the command to run in the container.
    """

    protocol: str
    path: str | None
    port: int | str | None
    command: str | list[str] | None
    interval: Duration
    timeout: Duration
    healthy_threshold: int
    unhealthy_threshold: int


class _CommonServiceFields(Struct, frozen=True, kw_only=True):
    """The service fields that the list view and the detail view share."""

    name: str
    namespace: str
    domain: str
    virtual_ip: str | None
    apps: list[str]
    load_balancing_strategy: str
    created_at: str


class ServiceItem(_CommonServiceFields, frozen=True, kw_only=True):
    """A service."""

    endpoints: list[Endpoint]


class ServiceDetail(_CommonServiceFields, frozen=True, kw_only=True):
    """A service with its endpoints and settings.

    Attributes:
        ports: the ports of the service's virtual IP address.
    """

    ports: list[ServicePort]
    endpoints: list[EndpointDetail]
    session_affinity: str
    session_timeout: Duration
    prefer: str
    proxy_protocol: str
    weights: dict[str, int]
    health_check: ServiceHealthCheck | None


def _list_replica_addresses(state: State, service: Service, task: Task) -> Iterator[tuple[str | None, int | None]]:
    ports = state.apps[task.app].list_service_ports(service.name, state.resolve_task_spec(task))
    for number in dict.fromkeys(port.container_port for port in ports):
        yield task.status.ip_address, task.status.port_map.get(number, number)
    if not ports:
        yield task.status.ip_address, None


def _list_backing_apps(state: State, service: Service) -> list[str]:
    return sorted(state.apps_by_service.get(service.name, ()))


def _list_static_addresses(service: Service) -> Iterator[tuple[str, int | None]]:
    for endpoint in service.endpoints:
        for port in service.ports:
            yield endpoint.ip_address, endpoint.port or (port.target if isinstance(port.target, int) else None)
        if not service.ports:
            yield endpoint.ip_address, endpoint.port


def _list_service_ports(state: State, service: Service, apps: list[str]) -> list[ServicePort]:
    ports = {(port.port, port.protocol): port for port in service.ports}
    for app in apps:
        for port in state.apps[app].list_service_ports(service.name, state.apps[app].spec):
            protocol: Protocol = "udp" if port.protocol == "udp" else "tcp"
            number = port.effective_service_port
            target = None if number == port.container_port else port.container_port
            ports.setdefault((number, protocol), ServicePort(number, target, protocol=protocol))
    return [ports[key] for key in sorted(ports)]


def make_service_item(state: State, service: Service) -> ServiceItem:
    """Return the list view of a service. Its endpoints include only replicas that currently receive traffic."""
    apps = _list_backing_apps(state, service)
    return ServiceItem(
        name=strip_namespace(service.name),
        namespace=service.namespace,
        domain=domain(service.name),
        virtual_ip=service.virtual_ip or None,
        apps=[strip_namespace(app) for app in apps],
        endpoints=[
            Endpoint(task.id, address, port)
            for app in apps
            for task in state.list_app_tasks(app)
            if is_endpoint(state, task, service.name)
            for address, port in _list_replica_addresses(state, service, task)
        ]
        + [Endpoint(None, address, port) for address, port in _list_static_addresses(service)],
        load_balancing_strategy=service.load_balancing_strategy,
        created_at=format_utc(service.created_at_s),
    )


def make_service_detail(state: State, service: Service) -> ServiceDetail:
    """Return the detail view of a service. Its endpoints include all running replicas, each with its health."""
    apps = _list_backing_apps(state, service)
    checks = [check for app in apps if (check := state.apps[app].spec.serving_check) is not None]
    return ServiceDetail(
        name=strip_namespace(service.name),
        namespace=service.namespace,
        domain=domain(service.name),
        virtual_ip=service.virtual_ip or None,
        ports=_list_service_ports(state, service, apps),
        apps=[strip_namespace(app) for app in apps],
        endpoints=[
            EndpointDetail(
                task.id,
                address,
                port,
                task.node_id,
                get_display_health(state, state.with_service_health(task, service.name)),
            )
            for app in apps
            for task in state.list_app_tasks(app)
            if task.wanted and task.status.state is TaskState.RUNNING
            for address, port in _list_replica_addresses(state, service, task)
        ]
        + [
            EndpointDetail(None, address, port, None, Health.UNKNOWN.value)
            for address, port in _list_static_addresses(service)
        ],
        load_balancing_strategy=service.load_balancing_strategy,
        session_affinity=service.session_affinity,
        session_timeout=service.session_timeout,
        prefer=service.prefer,
        proxy_protocol=service.proxy_protocol,
        weights={strip_namespace(app): weight for app, weight in service.weights.items()},
        created_at=format_utc(service.created_at_s),
        health_check=_make_service_health_check_view(service.health_check)
        if service.health_check is not None
        else (_make_app_health_check_view(checks[0]) if checks else None),
    )


def _make_service_health_check_view(check: ServiceCheck) -> ServiceHealthCheck:
    return ServiceHealthCheck(
        protocol=check.protocol,
        path=check.path if check.protocol in ("http", "https") else None,
        port=check.port,
        command=check.command,
        interval=check.interval,
        timeout=check.timeout,
        healthy_threshold=check.healthy_threshold,
        unhealthy_threshold=check.unhealthy_threshold,
    )


def _make_app_health_check_view(check: HealthCheck) -> ServiceHealthCheck:
    http, probe = check.http, check.http or check.tcp or check.grpc
    others = {"tcp": check.tcp, "grpc": check.grpc}
    return ServiceHealthCheck(
        protocol=http.scheme
        if http is not None
        else next((name for name, each in others.items() if each is not None), "command"),
        path=None if http is None else http.path,
        port=None if probe is None else probe.port,
        command=check.command,
        interval=check.interval,
        timeout=check.timeout,
        healthy_threshold=1,
        unhealthy_threshold=check.retries,
    )
