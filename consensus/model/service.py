"""Services: a stable name and virtual IP address that load-balance over the replicas of one or more apps.

A service's endpoints are the replicas that are able to serve, plus the external addresses in `endpoints`.
"""

import enum
import ipaddress
import zlib
from collections.abc import Container, Iterator
from functools import lru_cache
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, field

from consensus.model.health_check import PortName, ProbePort
from consensus.model.namespace import DEFAULT
from consensus.model.overlay_network import DEFAULT_SERVICE_RANGE
from consensus.model.published_port import PublishMode
from consensus.model.sizes_and_durations import Duration, duration_s
from consensus.model.workload import PortNumber

UNHEALTHY_THRESHOLD = 3
"""The default number of consecutive failures after which an endpoint gets no more requests."""
MAX_WEIGHT = 1000
Protocol = Literal["tcp", "udp"]
Weight = Annotated[int, Meta(ge=0, le=MAX_WEIGHT)]


class Strategy(enum.StrEnum):
    """How requests are distributed over a service's endpoints. All strategies except round-robin use `weights`."""

    ROUND_ROBIN = "round-robin"
    WEIGHTED_ROUND_ROBIN = "weighted-round-robin"
    RANDOM = "random"
    IP_HASH = "ip-hash"
    LEAST_CONNECTIONS = "least-connections"


Threshold = Annotated[int, Meta(ge=1, le=100)]


class ServiceCheck(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """How a service's replicas are probed. Each replica is probed by its own node.

    A new replica gets requests after its first successful probe, and a failing one gets none until it passes again.
    The addresses in `endpoints` are not probed; the user-space proxy serves them and counts failed connections.

    Attributes:
        protocol: http, https, tcp or command.
        path: the request path, for http and https.
        port: a container port or the name of one, by default the app's first.
        command: a shell command to run in the container.
        healthy_threshold: the number of consecutive successes after which a failing replica gets requests again.
        unhealthy_threshold: the number of consecutive failures after which a replica gets no more requests.
        disable: removes the service's health check. It excludes the other fields.
    """

    protocol: str = "http"
    path: str = "/"
    port: ProbePort | None = None
    command: str | None = None
    interval: Duration = "30s"
    timeout: Duration = "5s"
    healthy_threshold: Threshold = 2
    unhealthy_threshold: Threshold = UNHEALTHY_THRESHOLD
    disable: bool = False


class ServicePort(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A port on the service's virtual address.

    Attributes:
        target_port: the port on the endpoints; by default `port`. A name refers to the port with that name in each app.
        host_port: the port on which every node publishes this port; by default it is not published.
        mode: with `host`, a node forwards `host_port` only to its own replicas, which then see the client's address.
    """

    port: PortNumber
    target_port: PortNumber | PortName | None = None
    host_port: PortNumber | None = None
    protocol: Protocol = "tcp"
    mode: PublishMode = "ingress"

    @property
    def target(self) -> int | str:
        return self.target_port or self.port


class GivenEndpoint(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The address of a server outside the cluster. `port` defaults to the service port's target port."""

    ip_address: str
    port: PortNumber | None = None
    weight: Weight = 1


class ServiceChange(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The user-editable settings of a service. None keeps the current value.

    Attributes:
        session_affinity: with client-ip, all connections of a client go to the same endpoint while it is available.
        session_timeout: session affinity ends when a client opens no connection for this long; by default 3 hours.
        prefer: with local, a node sends requests to endpoints on the same node while there are any.
        proxy_protocol: with v2, each TCP connection to an endpoint begins with a PROXY protocol header, which has the
            client's address.
        weights: the weights of the apps that share the service. By default, an app's weight is its number of endpoints,
            so that all endpoints get the same share of the requests.
        ports: ports of the virtual address in addition to the container ports of the service's apps.
        endpoints: servers outside the cluster that receive requests in addition to the service's apps.
    """

    load_balancing_strategy: Strategy | None = None
    health_check: ServiceCheck | None = None
    session_affinity: Literal["none", "client-ip"] | None = None
    session_timeout: Duration | None = None
    prefer: Literal["any", "local"] | None = None
    proxy_protocol: Literal["off", "v2"] | None = None
    weights: dict[str, Weight] | None = None
    ports: list[ServicePort] | None = None
    endpoints: list[GivenEndpoint] | None = None

    def get_changed_settings(self) -> dict[str, Any]:
        """Return the settings that are not None, by name."""
        values = {name: getattr(self, name) for name in ServiceChange.__struct_fields__}
        return {name: value for name, value in values.items() if value is not None}

    def problems(self, service_range: str = DEFAULT_SERVICE_RANGE) -> Iterator[tuple[str, str]]:
        """Yield (field path, message) for each validation error that the type annotations cannot catch."""
        if self.session_timeout is not None:
            try:
                if not duration_s(self.session_timeout) > 0:
                    yield "session_timeout", "expected more than 0 seconds"
            except ValueError as error:
                yield "session_timeout", str(error)
        seen: set[tuple[str, int, str]] = set()
        for i, port in enumerate(self.ports or ()):
            if port.mode == "host" and port.host_port is None:
                yield f"ports[{i}].host_port", "required with mode host"
            for name, number in (("port", port.port), ("host_port", port.host_port)):
                if number is not None and (name, number, port.protocol) in seen:
                    yield f"ports[{i}].{name}", f"{number}/{port.protocol} is listed twice"
                elif number is not None:
                    seen.add((name, number, port.protocol))
        for i, endpoint in enumerate(self.endpoints or ()):
            try:
                address = ipaddress.IPv4Address(endpoint.ip_address)
            except ValueError:
                yield f"endpoints[{i}].ip_address", f"expected an IPv4 address, got {endpoint.ip_address!r}"
                continue
            if address in ipaddress.IPv4Network(service_range) or address.is_multicast or address.is_unspecified:
                yield f"endpoints[{i}].ip_address", f"expected the address of a server, got {endpoint.ip_address!r}"


class Service(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A service's stored state.

    Attributes:
        virtual_ip: never changes while the service exists; "" if the range had no free address.
        own: whether a user created the service explicitly. If so, it is kept when its last app is deleted.
    """

    name: str
    namespace: str = DEFAULT
    load_balancing_strategy: str = Strategy.ROUND_ROBIN
    health_check: ServiceCheck | None = None
    created_at_s: float
    virtual_ip: str = ""
    own: bool = False
    session_affinity: str = "none"
    session_timeout: Duration = "3h"
    prefer: str = "any"
    proxy_protocol: str = "off"
    weights: dict[str, int] = field(default_factory=dict)
    ports: list[ServicePort] = field(default_factory=list)
    endpoints: list[GivenEndpoint] = field(default_factory=list)

    @property
    def unhealthy_threshold(self) -> int:
        return UNHEALTHY_THRESHOLD if self.health_check is None else self.health_check.unhealthy_threshold

    @property
    def host_ports(self) -> list[tuple[int, str]]:
        """The (host port, protocol) pairs published by `ports`. Ports that apps publish are not included."""
        return [(port.host_port, port.protocol) for port in self.ports if port.host_port is not None]


_parse_range = lru_cache(maxsize=4)(ipaddress.IPv4Network)


def free_address(name: str, taken: Container[str], service_range: str) -> str | None:
    """Return an unused virtual address in `service_range`, or None if the range is full.

    The search starts at a hash of `name`, so that a recreated service usually gets the same address.
    """
    network = _parse_range(service_range)
    count = network.num_addresses - 2
    first = zlib.crc32(name.encode()) % count
    for number in range(count):
        address = str(network.network_address + 1 + (first + number) % count)
        if address not in taken:
            return address
    return None
