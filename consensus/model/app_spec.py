"""The app spec, which is the user-written definition of a long-running app, and its validation."""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Annotated, Literal, Self

from msgspec import Meta, Struct, field
from msgspec.structs import replace

from consensus.model.autoscale import Autoscale
from consensus.model.database import DatabaseKind, WithoutCopy
from consensus.model.dependency import Dependency, dependency_problems
from consensus.model.health_check import HealthCheck, PortName
from consensus.model.http_route import HttpRoute, route_problems
from consensus.model.image_update import ImageUpdates
from consensus.model.namespace import Name, Reference, strip_namespace
from consensus.model.node import HostPort
from consensus.model.published_port import PublishedPort, PublishMode, check_host_address, normalize_host_address
from consensus.model.restart_policy import RestartPolicy
from consensus.model.sizes_and_durations import Duration, catch_parse_problems, duration_problems, duration_s
from consensus.model.update_strategy import AB_TEST_IN_SPEC_MESSAGE, ABTesting, Amount, Strategy, resolve_replica_count
from consensus.model.workload import PortNumber, WorkloadSpec

MAX_REPLICAS = 100_000
MAX_NETWORK_NAMES = 2000
"""The limit on an app's additional names times its additional networks, since each pair may need a `NameClaim`."""
DRAIN_TIMEOUT_S = 1.0
"""The default drain timeout for apps with ports. It is longer than a commit takes to reach every node."""
RELEASE_LABEL = "hivemind.release"
STACK_LABEL = "hivemind.stack"
"""The label on a stack's apps. Its value is the stack's name."""
HOOK_LABEL = "hivemind.hook"
"""The label on objects that a Helm hook created. They are temporary, and deploys leave them alone."""
EndpointMode = Literal["vip", "dnsrr"]
_NO_PORTS: frozenset[HostPort] = frozenset()
_EVERYWHERE = ("",)
_NO_DOMAINS: frozenset[str] = frozenset()


class Port(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A container port. With `host_port`, it is published on every node and load-balanced over the replicas.

    Attributes:
        container_port: the port on which the container listens.
        host_port: the published port.
        protocol: ``tcp`` or ``udp``.
        name: for checks, service ports, and SRV records such as ``_http._tcp.web``.
        service: the port's service, which is created if missing; by default the app's.
        service_port: the port on the service's virtual address; by default `container_port`.
        host_address: publishes only on this address, such as ``127.0.0.1``. ``0.0.0.0`` excludes IPv6.
        mode: with ``host``, each node forwards only to its own replicas, which see the client's address.
    """

    container_port: PortNumber
    host_port: PortNumber | None = None
    protocol: str = "tcp"
    name: PortName | None = None
    service: Reference | None = None
    service_port: PortNumber | None = None
    host_address: str | None = None
    mode: PublishMode = "ingress"

    @property
    def effective_service_port(self) -> int:
        """The port number on the service's virtual address."""
        return self.service_port or self.container_port

    @property
    def published(self) -> PublishedPort | None:
        """The port and address at which the nodes publish this port, or None if it is not published."""
        if self.host_port is None:
            return None
        return PublishedPort(self.host_port, self.protocol, normalize_host_address(self.host_address))

    @property
    def unpublished_copy(self) -> Port:
        """A copy of this port that is not published on the nodes."""
        return replace(self, host_port=None, host_address=None, mode="ingress")


class VirtualPort(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A port of a virtual service, as seen by its clients.

    Attributes:
        port: the port of the virtual address.
        protocol: ``tcp`` or ``udp``.
        name: its name in the service.
    """

    port: PortNumber
    protocol: Literal["tcp", "udp"] = "tcp"
    name: Name | None = None


class VirtualService(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A service that behaves like a Kubernetes Service: its name resolves to a virtual address for the ready replicas.

    Attributes:
        name: the app's own service, or one that its ports name.
        ports: the ports that `service_links` announces.
        headless: resolves to the replicas' addresses instead, and gets no `service_links` variables.
        includes_unready: includes all running replicas, like ``publishNotReadyAddresses``.
    """

    name: Name
    ports: list[VirtualPort] = field(default_factory=list)
    headless: bool = False
    includes_unready: bool = False


# `dict` lets a spec cache values derived from its ports and routes. It may have thousands, and is queried often.
class AppSpec(WorkloadSpec, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True, dict=True):
    """The definition of an app. This is the body of ``POST /deploy``, which is stored and returned as given.

    Attributes:
        mode: ``global`` runs one replica on each eligible node, and `replicas` then counts those nodes.
        service: the name of the app's service; by default the app's name.
        replicas: the number of replicas.
        ports: the ports on which containers listen.
        health_check: decides which replicas get requests, and which are restarted; by default the image's HEALTHCHECK.
        restart: what happens when a container exits or is unhealthy.
        drain_timeout: how long a replica keeps running after it leaves the endpoints. Unless this is 0, in-flight
            requests to its domains then finish, too.
        depends_on: the apps that must be up before the first replica starts.
        min_available: how many replicas (a number or percentage) must serve before dependent apps start, and during a
            node drain that lacks capacity for replacements; by default all. If replicas must not run twice, a drain may
            by default stop all of them.
        reschedule_after: how long to wait for a lost node before replacing its replicas. The default is 0, or 5 minutes
            for global replicas and those that write to an anonymous volume or host path. A network volume's only writer
            waits until its node returns or is removed.
        update_strategy: how new versions replace old ones.
        rebalance: whether replicas may move to nodes with less load.
        autoscale: scales by CPU usage, starting from `replicas`.
        stable_names: gives replicas the persistent host names ``web-0``, ``web-1`` …, which resolve as ``web-0.web``
            even before they are ready.
        aliases: additional DNS names, each a service with the app's ports.
        routes: the domains that every node proxies to the replicas.
        image_volumes: ``keep`` makes each unmounted ``VOLUME`` of the images an anonymous volume. ``discard`` deletes
            its data with the container, as in Kubernetes.
        endpoint_mode: ``vip``, the default in stacks, resolves the app's names to a stable virtual address, and
            ``dnsrr`` to the replicas, both even before they are healthy. If unset, names resolve to the healthy
            replicas.
        virtual_services: services that behave like Kubernetes Services.
        image_updates: reports or rolls out new digests of the image tags; off by default.
        database: ``postgres`` enables synchronous replication and point-in-time recovery.
        without_copy: the behaviour of a `database`, or of a route with `durable_responses`, while there is no
            synchronous standby: ``continue`` with an alert and no automatic failover, or ``wait``.
    """

    mode: Literal["replicated", "global"] = "replicated"
    service: Reference | None = None
    replicas: Annotated[int, Meta(ge=0, le=MAX_REPLICAS)] = 1
    ports: list[Port] = field(default_factory=list)
    health_check: HealthCheck | None = None
    restart: RestartPolicy = RestartPolicy()
    drain_timeout: Duration | None = None
    depends_on: list[Dependency] = field(default_factory=list)
    min_available: Amount | None = None
    reschedule_after: Duration | None = None
    update_strategy: Strategy | None = None
    rebalance: bool = True
    autoscale: Autoscale | None = None
    stable_names: bool = False
    aliases: list[Reference] = field(default_factory=list)
    routes: list[HttpRoute] = field(default_factory=list)
    image_volumes: Literal["keep", "discard"] = "keep"
    endpoint_mode: EndpointMode | None = None
    virtual_services: list[VirtualService] = field(default_factory=list)
    image_updates: ImageUpdates | None = None
    database: DatabaseKind | None = None
    without_copy: WithoutCopy = "continue"

    @property
    def effective_endpoint_mode(self) -> EndpointMode | None:
        """The effective `endpoint_mode`: the configured one, or else ``vip`` for the apps of stacks."""
        return self.endpoint_mode or ("vip" if STACK_LABEL in self.labels else None)

    def find_endpoint_mode(self, service: str) -> EndpointMode | None:
        """Return the endpoint mode that the app requests for `service`, which must be one of its services."""
        virtual = self.find_virtual_service(service)
        if virtual is None:
            return self.effective_endpoint_mode
        return "dnsrr" if virtual.headless else "vip"

    def find_virtual_service(self, service: str) -> VirtualService | None:
        return self._virtual_services_by_name.get(strip_namespace(service)) if self.virtual_services else None

    @cached_property
    def _virtual_services_by_name(self) -> Mapping[str, VirtualService]:
        return {service.name: service for service in self.virtual_services}

    def get_stable_hostname(self, slot: int) -> str | None:
        """Return the stable hostname of the replica in `slot`, numbered from 0, or None if the engine chooses it."""
        return f"{strip_namespace(self.name)}-{slot - 1}" if self.stable_names else None

    @property
    def has_serving_check(self) -> bool:
        """Whether the spec has a check that decides when a replica starts serving."""
        return self.serving_check is not None or self.startup_check is not None

    @property
    def serving_check(self) -> HealthCheck | None:
        """The spec's check that decides which replicas get requests, or None."""
        check = self.readiness_check or self.health_check
        return None if check is None or check.disable else check

    @property
    def is_global(self) -> bool:
        return self.mode == "global"

    def sized(self, replicas: int) -> Self:
        """Return the spec with `replicas`, clamped to the range that `autoscale` allows."""
        return replace(self, replicas=replicas if self.autoscale is None else self.autoscale.clamp(replicas))

    @property
    def max_replicas(self) -> int:
        """The highest replica count that the app can reach without a change to its spec."""
        return self.replicas if self.autoscale is None else max(self.replicas, self.autoscale.max)

    @property
    def drain_timeout_s(self) -> float:
        """The drain timeout in seconds.

        It gives all nodes time to learn that a replica is leaving, and gives its requests time to end.
        """
        if self.drain_timeout is None:
            # Clients of a virtual address need no declared port. A replica with volumes would delay its successor.
            has_clients = self.ports or (self.effective_endpoint_mode == "vip" and not self.volumes)
            return DRAIN_TIMEOUT_S if has_clients else 0.0
        return duration_s(self.drain_timeout)

    @property
    def min_available_count(self) -> int:
        """The number of replicas that is temporarily sufficient, according to `min_available`."""
        if self.min_available is None:
            return self.replicas
        return min(self.replicas, resolve_replica_count(self.min_available, self.replicas, up=True))

    @property
    def reschedule_after_s(self) -> float:
        return 0.0 if self.reschedule_after is None else duration_s(self.reschedule_after)

    @property
    def published_ports(self) -> list[PublishedPort]:
        return [published for port in self.ports if (published := port.published) is not None]

    @cached_property
    def published_addresses(self) -> Mapping[tuple[int, str], tuple[str, ...]]:
        """The addresses ("" for all) at which each host port and protocol is published."""
        addresses: dict[tuple[int, str], tuple[str, ...]] = {}
        for port in self.ports:
            if port.host_port is not None:
                key = port.host_port, port.protocol
                own = _EVERYWHERE if port.host_address is None else (normalize_host_address(port.host_address),)
                addresses[key] = addresses[key] + own if key in addresses else own
        return addresses

    @cached_property
    def ports_by_service(self) -> Mapping[str | None, Sequence[Port]]:
        """The ports in order, grouped by the service that they name. Ports that name no service are under None."""
        ports: dict[str | None, list[Port]] = {}
        for port in self.ports:
            ports.setdefault(port.service or None, []).append(port)
        return ports

    def has_alias(self, name: str) -> bool:
        return bool(self.aliases) and name in self._alias_set

    @cached_property
    def _alias_set(self) -> frozenset[str]:
        return frozenset(self.aliases)

    @cached_property
    def container_ports(self) -> frozenset[int]:
        return frozenset(port.container_port for port in self.ports)

    @cached_property
    def host_ports(self) -> frozenset[HostPort]:
        """The ports that must be free on the replicas' nodes, which are those published on all addresses."""
        return frozenset(
            HostPort(port.host_port, port.protocol)
            for port in self.ports
            if port.host_port is not None and not normalize_host_address(port.host_address)
        )

    @cached_property
    def has_host_mode_port(self) -> bool:
        """Whether any port is published only on the nodes that run replicas."""
        return any(port.mode == "host" for port in self.ports)

    @cached_property
    def bound_ports(self) -> frozenset[HostPort]:
        """The ports that each replica binds directly on its node, because it uses the host network."""
        if self.network_mode != "host":
            return _NO_PORTS
        return frozenset(HostPort(port.container_port, port.protocol) for port in self.ports)

    @cached_property
    def tcp_port_names(self) -> dict[str, int]:
        """The TCP container ports, by name."""
        return {port.name: port.container_port for port in self.ports if port.name and port.protocol == "tcp"}

    @cached_property
    def first_tcp_port(self) -> int | None:
        """The first TCP container port, which health checks use if they name no port."""
        return next((port.container_port for port in self.ports if port.protocol == "tcp"), None)

    @cached_property
    def domains(self) -> frozenset[str]:
        return frozenset(route.domain for route in self.routes) if self.routes else _NO_DOMAINS

    @cached_property
    def route_keys(self) -> frozenset[tuple[str, str, bool]]:
        """The keys of the routes, each of which identifies a domain and path."""
        return frozenset(route.key for route in self.routes)

    @cached_property
    def routed_ports(self) -> frozenset[int]:
        """The container ports that receive requests from routes."""
        return frozenset(port for route in self.routes if (port := self.find_route_port(route)) is not None)

    @cached_property
    def published_container_ports(self) -> Mapping[str, frozenset[int]]:
        """The container ports that have a host port, by protocol."""
        published = [port for port in self.ports if port.host_port is not None]
        return {
            protocol: frozenset(port.container_port for port in published if port.protocol == protocol)
            for protocol in ("tcp", "udp")
        }

    def find_route_port(self, route: HttpRoute) -> int | None:
        """Return the container port that receives the requests of `route`, or None if the route is a redirect."""
        if route.redirect is not None:
            return None
        return self.tcp_port_names[route.port] if isinstance(route.port, str) else route.port or self.first_tcp_port

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from super().problems()
        if self.drain_timeout is not None:
            yield from catch_parse_problems("drain_timeout", duration_s, self.drain_timeout)
        if self.update_strategy is not None:
            yield from ((f"update_strategy.{name}", text) for name, text in self.update_strategy.problems())
            if isinstance(self.update_strategy, ABTesting):
                yield "update_strategy", f"expected another than ab-testing: {AB_TEST_IN_SPEC_MESSAGE}"
        yield from duration_problems(self, ("reschedule_after",))
        if self.is_global:
            yield from self._global_mode_problems()
        if self.autoscale is not None:
            yield from ((f"autoscale.{name}", text) for name, text in self.autoscale.problems())
        if self.image_updates is not None:
            yield from ((f"image_updates.{name}", text) for name, text in self.image_updates.problems())
            if not self.resolve_image:
                yield "image_updates", "expected none without resolve_image: the app would have no digest to compare"
        yield from dependency_problems(self.name, self.depends_on)
        yield from self._database_problems()
        if self.max_replicas > 1:
            problem = f"expected true or nothing: up to {self.max_replicas} replicas write it"
            for i, mount in enumerate(self.volumes):
                if mount.shared is False and not (mount.read_only or mount.per_replica):
                    yield f"volumes[{i}].shared", problem
            for i, bind in enumerate(self.binds):
                if bind.shared is False and not bind.read_only:
                    yield f"binds[{i}].shared", problem
        if self.min_available is not None:
            yield from catch_parse_problems(
                "min_available", lambda given: resolve_replica_count(given, 1, up=True), self.min_available
            )
        yield from ((f"restart.{name}", text) for name, text in self.restart.problems())
        yield from self.health_check_problems(
            has_tcp_port=self.first_tcp_port is not None, port_names=self.tcp_port_names
        )
        yield from self._port_problems()
        yield from self._virtual_service_problems()
        if (pairs := (len(self.aliases) + len(self.ports_by_service)) * (len(self.networks) - 1)) > MAX_NETWORK_NAMES:
            yield (
                "networks",
                f"expected at most {MAX_NETWORK_NAMES} aliases on all further networks together, got {pairs}",
            )
        if self.routes:
            tcp_ports = {port.container_port for port in self.ports if port.protocol == "tcp"}
            yield from route_problems(self.routes, tcp_ports, self.tcp_port_names)

    @property
    def has_durable_routes(self) -> bool:
        return any(route.durable_responses for route in self.routes)

    def _database_problems(self) -> Iterator[tuple[str, str]]:
        if self.database is None:
            if self.without_copy != "continue" and not self.has_durable_routes:
                yield "without_copy", "expected only together with database, or a route with durable_responses"
        elif self.is_global or self.max_replicas > 1:
            yield "database", "expected an app with one replica: copies of its volume take the place of further servers"

    def _virtual_service_problems(self) -> Iterator[tuple[str, str]]:
        if not self.virtual_services:
            return
        names = {
            strip_namespace(name) for name in (self.service or self.name, *self.aliases, *self.ports_by_service) if name
        }
        for i, service in enumerate(self.virtual_services):
            if service.name not in names:
                yield f"virtual_services[{i}].name", f"expected a service of the app, once, got {service.name!r}"
            names.discard(service.name)

    def _global_mode_problems(self) -> Iterator[tuple[str, str]]:
        problem = "expected none with mode global: it has one replica on each node that fits"
        if self.replicas != 1:
            yield "replicas", problem
        if self.autoscale is not None:
            yield "autoscale", problem
        for where, container in self.containers:
            for i, mount in enumerate(container.volumes):
                if mount.per_replica:
                    yield (
                        f"{where}volumes[{i}].per_replica",
                        "expected false with mode global: each node has its own data",
                    )

    def _port_problems(self) -> Iterator[tuple[str, str]]:
        if self.ports and self.network_mode == "none":
            yield "ports", "expected none with network_mode none: nothing can connect to the replicas"
        published: dict[HostPort, set[str]] = {}
        bound = self.bound_ports
        names: set[tuple[str, str]] = set()
        targets: dict[tuple[str, int, str], int] = {}
        for i, port in enumerate(self.ports):
            if port.protocol not in ("tcp", "udp"):
                yield f"ports[{i}].protocol", f"expected tcp or udp, got {port.protocol!r}"
            if port.name is not None:
                if (port.name, port.protocol) in names:
                    yield f"ports[{i}].name", f"another {port.protocol} port is called {port.name!r}"
                names.add((port.name, port.protocol))
            service, number = strip_namespace(port.service or self.service or self.name), port.effective_service_port
            target = targets.setdefault((service, number, port.protocol), port.container_port)
            if target != port.container_port:
                place = "container_port" if port.service_port is None else "service_port"
                yield f"ports[{i}].{place}", f"{number}/{port.protocol} of service {service!r} leads to port {target}"
            try:
                front = port.published
                check_host_address(normalize_host_address(port.host_address))
            except ValueError:
                yield f"ports[{i}].host_address", f"expected an IP address, got {port.host_address!r}"
                continue
            if front is None and port.host_address is not None:
                yield f"ports[{i}].host_port", "required with host_address"
            elif front is None and port.mode == "host":
                yield f"ports[{i}].host_port", "required with mode host"
            elif front is not None:
                key = HostPort(front.host_port, front.protocol)
                others = published.setdefault(key, set())
                if others and (not front.address or "" in others or front.address in others):
                    yield f"ports[{i}].host_port", f"{port.host_port} is published twice"
                others.add(front.address)
                if key in bound:
                    yield (
                        f"ports[{i}].host_port",
                        f"expected another port or none with network_mode host: each replica has {port.host_port} of"
                        " its node itself",
                    )
