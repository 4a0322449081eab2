"""Health checks: how a node determines whether a replica is healthy."""

import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.image_and_env_validation import HIDDEN, describe_hidden_value
from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s

PORT_NAME_PATTERN = r"^[0-9]*[a-z]([a-z0-9-]*[a-z0-9])?$"
PortName = Annotated[str, Meta(pattern=PORT_NAME_PATTERN, max_length=63)]
"""A port name.

It must have a letter, to distinguish it from a number, and no dots, so that it fits into SRV names: ``_http._tcp.web``.
"""
ProbePort = Annotated[int, Meta(ge=1, le=65535)] | PortName
Command = Annotated[str, Meta(min_length=1)] | Annotated[list[str], Meta(min_length=1)]
NO_PORT = "required, since there is no tcp port in `ports`"
ANY_GOOD_STATUS = "200-399"
AUTO_HOST_HEADER, AUTO_HOST = "Hivemind-Host", "auto"
"""The header and value with which a probe asks for its app's domain as `Host`.

Unlike a new field, a header is harmless to nodes and clients before version 0.9.0, which pass it on.
"""
_HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
"""A valid HTTP header name: a token as defined in RFC 9110."""
_HEADER_VALUE = re.compile(r"[\t -~]*")


def parse_status_ranges(value: int | str) -> list[tuple[int, int]]:
    """Parse HTTP statuses such as ``204``, ``200-399`` or ``200,301-302`` into inclusive ranges.

    Raises:
        ValueError: `value` has another form, or a status that is not from 100 to 599.
    """
    ranges = []
    for part in str(value).split(","):
        first, _, last = part.strip().partition("-")
        if not first.isdecimal() or not (last or first).isdecimal():
            raise ValueError(f"expected HTTP statuses such as 204, 200-399 or 200,301, got {value!r}")
        low, high = int(first), int(last or first)
        if not 100 <= low <= high <= 599:
            raise ValueError(f"expected HTTP statuses from 100 to 599, got {value!r}")
        ranges.append((low, high))
    return ranges


class HttpProbe(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A GET request from the replica's node. Redirects are not followed.

    Attributes:
        path: the path and query.
        port: a container port or its name; by default the first.
        scheme: certificates are not verified.
        status: the accepted statuses: ``204``, ``200-399`` or ``200,301``.
        headers: request headers. ``Hivemind-Host: auto`` sends the app's domain as ``Host``, instead of the replica's
            address.
    """

    path: Annotated[str, Meta(pattern=r"^/[^\s]*$", max_length=2048)] = "/"
    port: ProbePort | None = None
    scheme: Literal["http", "https"] = "http"
    status: int | str = ANY_GOOD_STATUS
    headers: dict[str, str] = field(default_factory=dict)

    @property
    def has_fixed_host(self) -> bool:
        return any(name.lower() == "host" for name in self.headers)

    @property
    def sends_domain(self) -> bool:
        marker = (AUTO_HOST_HEADER.lower(), AUTO_HOST)
        return not self.has_fixed_host and any((name.lower(), text) == marker for name, text in self.headers.items())


class TcpProbe(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A TCP connection from the replica's node.

    Attributes:
        port: a container port or its name; by default the first.
    """

    port: ProbePort | None = None


class GrpcProbe(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request to the replica's gRPC health service, without TLS. The response must be SERVING.

    Attributes:
        port: a container port or its name; by default the first.
        service: the service to check; by default the whole server.
    """

    port: ProbePort | None = None
    service: str = ""


class HealthCheck(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """How a container is probed. Exactly one of `command`, `http`, `tcp`, `grpc` and `disable` is set.

    Attributes:
        command: a shell string or an argument list, run in the container. Exit code 0 means healthy.
        http: a GET request.
        tcp: a TCP connection.
        grpc: a gRPC health request.
        disable: ignores the image's HEALTHCHECK.
        interval: the time between two checks.
        timeout: the limit for one check.
        retries: the consecutive failures that make a container unhealthy.
        start_period: the startup time in which failures do not count, until a probe passes.
    """

    command: Command | None = None
    http: HttpProbe | None = None
    tcp: TcpProbe | None = None
    grpc: GrpcProbe | None = None
    disable: bool = False
    interval: Duration = "30s"
    timeout: Duration = "5s"
    retries: Annotated[int, Meta(ge=1, le=1000)] = 3
    start_period: Duration = "0s"

    @property
    def interval_s(self) -> float:
        return duration_s(self.interval)

    @property
    def timeout_s(self) -> float:
        return duration_s(self.timeout)

    @property
    def start_period_s(self) -> float:
        return duration_s(self.start_period)

    def problems(self, *, has_tcp_port: bool) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field path, message).

        `has_tcp_port` says whether the app has a TCP port that probes can use by default.
        """
        kinds = [name for name in ("command", "http", "tcp", "grpc") if getattr(self, name) is not None]
        if self.disable and kinds:
            yield "disable", f"cannot be combined with {' and '.join(kinds)}"
        elif not self.disable and len(kinds) != 1:
            yield "", f"expected one of command, http, tcp and grpc, got {' and '.join(kinds) or 'none of them'}"
        for name in ("http", "tcp", "grpc"):
            probe: HttpProbe | TcpProbe | GrpcProbe | None = getattr(self, name)
            if probe is not None and probe.port is None and not has_tcp_port:
                yield f"{name}.port", NO_PORT
        if self.http is not None:
            yield from find_http_probe_problems(self.http)
        yield from duration_problems(self, ("interval", "timeout", "start_period"), positive=("interval", "timeout"))


class LifecycleAction(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A command in the container, or a GET request to it. Exactly one of `command` and `http` is set.

    Attributes:
        command: a shell string or an argument list. Exit code 0 means success.
        http: after a start, the request is repeated until the server accepts connections.
        timeout: by default 30 seconds for `post_start`, and `stop_grace_period` for `pre_stop`.
    """

    command: Command | None = None
    http: HttpProbe | None = None
    timeout: Duration | None = None

    def problems(self, *, has_tcp_port: bool) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field path, message)."""
        if (self.command is None) is (self.http is None):
            given = "none of them" if self.command is None else "both"
            yield "", f"expected one of command and http, got {given}"
        if self.http is not None:
            if self.http.port is None and not has_tcp_port:
                yield "http.port", NO_PORT
            yield from find_http_probe_problems(self.http)
        yield from duration_problems(self, ("timeout",), positive=("timeout",))


def find_http_probe_problems(probe: HttpProbe) -> Iterator[tuple[str, str]]:
    try:
        parse_status_ranges(probe.status)
    except ValueError as error:
        yield "http.status", str(error)
    for name, value in probe.headers.items():
        if not _HEADER_NAME.fullmatch(name):
            yield "http.headers", f"expected names of headers such as X-Token, got {name[:100]!r}"
        elif not _HEADER_VALUE.fullmatch(value) or value != value.strip():
            hint = " (müller.test is xn--mller-kva.test)" if name.lower() == "host" and not value.isascii() else ""
            yield "http.headers", f"expected one line of ASCII without spaces around it in {name}{hint}"
        elif value == HIDDEN:
            yield "http.headers", describe_hidden_value(name)
        elif name.lower() == "content-length" and value != "0":
            yield "http.headers", f"expected no {name}: the request has no body"
