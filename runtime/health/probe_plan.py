"""Turn a running container's health checks and lifecycle actions into probe targets and rules. Does no I/O."""

from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.health_check import AUTO_HOST_HEADER, HealthCheck, HttpProbe, LifecycleAction, parse_status_ranges
from consensus.model.secret_references import REFERENCE
from consensus.model.service import ServiceCheck
from consensus.model.sizes_and_durations import duration_s
from runtime.engine.base import ContainerState, ImageHealthCheck
from runtime.labels import SECRET_VARIABLES


class CommandTarget(Struct, frozen=True):
    """A command to run in the container.

    `secrets_file` holds the values of the secret variables that the command references; "" if it references none.
    """

    engine_id: str
    command: tuple[str, ...]
    secrets_file: str = ""


class TcpTarget(Struct, frozen=True):
    """A TCP connection probe. It fails if the container has no address or no port."""

    address: str | None
    port: int | None


class HttpTarget(Struct, frozen=True, kw_only=True):
    """An HTTP GET probe.

    Attributes:
        statuses: the inclusive ranges of status codes that pass.
        hosts: the values of `Host` to try in turn, until the server accepts one. "" leaves the header as it is.
        host_advice: the text to add to the failure if the server may have rejected all of `hosts`.
    """

    address: str | None
    port: int | None
    scheme: str
    path: str
    statuses: tuple[tuple[int, int], ...]
    headers: Mapping[str, str] = {}
    hosts: tuple[str, ...] = ("",)
    host_advice: str = ""
    secrets_file: str = ""


class GrpcTarget(Struct, frozen=True):
    """A gRPC health probe for `service`, or for the whole server if `service` is ""."""

    address: str | None
    port: int | None
    service: str


Target = CommandTarget | TcpTarget | HttpTarget | GrpcTarget


class ProbeRules(Struct, frozen=True, kw_only=True):
    """The timing and thresholds of one check.

    After a start, one pass makes a container healthy. After it was unhealthy, `healthy_threshold` passes are needed.
    With `awaits_first_pass`, a container that has never passed is at worst unready, and so is not restarted.
    """

    interval_s: float
    timeout_s: float
    healthy_threshold: int = 1
    unhealthy_threshold: int = 3
    start_period_s: float = 0.0
    awaits_first_pass: bool = False


class ProbePlan(Struct, frozen=True):
    target: Target
    rules: ProbeRules


class ResolvedLifecycleAction(Struct, frozen=True):
    """A container's `post_start` or `pre_stop` lifecycle action."""

    target: CommandTarget | HttpTarget
    timeout_s: float


class ContainerChecks(Struct, frozen=True, kw_only=True):
    """The checks of one container, in the order in which they begin.

    `post_start` runs once after the start, then `startup` until its first pass, then `health` and `readiness`.
    """

    post_start: ResolvedLifecycleAction | None = None
    startup: ProbePlan | None = None
    health: ProbePlan | None = None
    readiness: ProbePlan | None = None


def make_image_probe_plan(check: ImageHealthCheck, container: ContainerState) -> ProbePlan:
    rules = ProbeRules(
        interval_s=check.interval_s,
        timeout_s=check.timeout_s,
        unhealthy_threshold=check.retries,
        start_period_s=check.start_period_s,
    )
    return ProbePlan(CommandTarget(container.engine_id, check.command), rules)


def make_probe_plan(
    check: HealthCheck, container: ContainerState, port: int | None, domains: Sequence[str] = (), host_advice: str = ""
) -> ProbePlan:
    """Return the probe plan of an enabled check.

    `port` is the default container port for probes that name none, and `domains` are the candidates for `Host`.
    """
    rules = ProbeRules(
        interval_s=check.interval_s,
        timeout_s=check.timeout_s,
        unhealthy_threshold=check.retries,
        start_period_s=check.start_period_s,
    )
    if check.http is not None:
        target = _make_http_target(check.http, container, port, domains)
        return ProbePlan(replace(target, host_advice=host_advice), rules)
    if check.tcp is not None:
        return ProbePlan(_tcp(check.tcp.port or port, container), rules)
    if check.grpc is not None:
        where = _tcp(check.grpc.port or port, container)
        return ProbePlan(GrpcTarget(where.address, where.port, check.grpc.service), rules)
    return ProbePlan(_make_command_target(container, check.command), rules)


def resolve_lifecycle_action(
    given: LifecycleAction, container: ContainerState, port: int | None, domains: Sequence[str], *, default_s: float
) -> ResolvedLifecycleAction:
    """Resolve a lifecycle action for a running container.

    `port` is the default container port for HTTP requests, and `default_s` is the default timeout.
    """
    timeout_s = default_s if given.timeout is None else duration_s(given.timeout)
    if given.http is not None:
        return ResolvedLifecycleAction(_make_http_target(given.http, container, port, domains), timeout_s)
    return ResolvedLifecycleAction(_make_command_target(container, given.command), timeout_s)


def make_service_probe_plan(check: ServiceCheck, spec: AppSpec, container: ContainerState) -> ProbePlan:
    rules = ProbeRules(
        interval_s=duration_s(check.interval),
        timeout_s=duration_s(check.timeout),
        healthy_threshold=check.healthy_threshold,
        unhealthy_threshold=check.unhealthy_threshold,
    )
    port = spec.tcp_port_names.get(check.port, check.port) if isinstance(check.port, str) else check.port
    port = port or spec.first_tcp_port
    target: Target
    match check.protocol:
        case "command":
            target = _make_command_target(container, check.command)
        case "tcp":
            target = _tcp(port, container)
        case scheme:
            probe = HttpProbe(path=check.path, port=port, scheme="https" if scheme == "https" else "http")
            target = _make_http_target(probe, container, None, ())
    return ProbePlan(target, rules)


def _make_command_target(container: ContainerState, command: str | list[str] | None) -> CommandTarget:
    argv = command if isinstance(command, list) else ["/bin/sh", "-c", command or ""]
    return CommandTarget(container.engine_id, tuple(argv), _find_secrets_file(container, argv))


def _find_secrets_file(container: ContainerState, texts: Iterable[str]) -> str:
    return container.labels.get(SECRET_VARIABLES, "") if any(map(REFERENCE.search, texts)) else ""


def _make_http_target(
    probe: HttpProbe, container: ContainerState, port: int | None, domains: Sequence[str]
) -> HttpTarget:
    where = _tcp(probe.port or port, container)
    marker = AUTO_HOST_HEADER.lower() if probe.sends_domain else None
    return HttpTarget(
        address=where.address,
        port=where.port,
        scheme=probe.scheme,
        path=probe.path,
        statuses=tuple(parse_status_ranges(probe.status)),
        headers={name: value for name, value in probe.headers.items() if name.lower() != marker},
        hosts=(*domains, "") if probe.sends_domain else ("",),
        secrets_file=_find_secrets_file(container, [probe.path, *probe.headers.values()]),
    )


def _tcp(port: int | str | None, container: ContainerState) -> TcpTarget:
    """Return the TCP target for a container port.

    Known port names have already been replaced by numbers (runtime/tasks/port_names.py). So a port that is still a name
    is unknown, and the target has no port.
    """
    return TcpTarget(container.address, container.port_map.get(port, port) if isinstance(port, int) else None)
