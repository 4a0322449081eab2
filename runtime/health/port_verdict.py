"""Decide whether a container listens on its expected ports, is still starting, or uses the wrong port.

A program that does not listen on any port may need minutes to start, so it is given time. A program is judged to use
the wrong port if it has listened on other ports for `SETTLED_AFTER_S` and its CPU is idle. The idle condition spares
programs that open a port for clustering, metrics or initial setup before their main port, because those use the CPU in
the meantime.

This module does no I/O.
"""

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address

from msgspec import Struct

from consensus.model.container_findings import FindingKind, TaskFinding
from consensus.model.published_port import group_into_ranges
from consensus.model.task import Health
from consensus.queries.apps.awaited_ports import AwaitedPorts
from runtime.health.aggregation import READY_WITHIN_S, HealthVerdict

SETTLED_AFTER_S = 20.0
_SILENT_AFTER_S = 10.0
"""A container without any listening port is reported as slow after this long. Most programs listen sooner."""
_IDLE_WINDOW_S = 5.0
_IDLE_CORES = 0.05
_MAX_LISTED = 8
PORTS_OPEN_VERDICT = HealthVerdict(Health.HEALTHY)


class ListeningSocket(Struct, frozen=True):
    """A TCP socket that listens, or a bound UDP socket."""

    protocol: str
    address: IPv4Address | IPv6Address
    port: int


class SocketSnapshot(Struct, frozen=True):
    """A snapshot of a container's listening sockets and of the total CPU time of its processes."""

    listeners: frozenset[ListeningSocket]
    cpu_s: float


class PortTarget(Struct, frozen=True):
    """The ports that one container is expected to open, and its address.

    `port_map` maps each container port to the actual port at `address`.
    """

    ports: AwaitedPorts
    address: str
    port_map: Mapping[int, int]


def make_unprobed_verdict(ports: AwaitedPorts) -> HealthVerdict:
    """Return the initial verdict for a container whose ports have not been probed yet."""
    message = describe_closed_ports(ports.replica, ports.tcp, is_late=False)
    return HealthVerdict(
        Health.STARTING, message, (TaskFinding(FindingKind.CLOSED_PORT, tuple(group_into_ranges(ports.tcp))),)
    )


def describe_closed_ports(replica: str, ports: Iterable[int], *, is_late: bool) -> str:
    """Return the message that nothing listens on `ports`.

    `is_late` means that the container's time to start is over. Below feature level 5, older nodes parse these messages.
    """
    ranges = [str(first) if first == last else f"{first}-{last}" for first, last in group_into_ranges(ports)]
    return f"nothing listens on {_join_truncated(ranges)} in {replica}{'' if is_late else ' yet'}"


def _join_truncated(words: Sequence[str]) -> str:
    more = f" and {len(words) - _MAX_LISTED} more" if len(words) > _MAX_LISTED else ""
    return ", ".join(words[:_MAX_LISTED]) + more


class PortEvaluator:
    """Evaluates probe results and socket snapshots until a container's expected ports are open.

    Args:
        serves: whether the container already receives requests. If so, it continues to receive them, and is `degraded`
            at worst.
        age_s: how long the container has been running at `now_s`, which must be on the same clock as all later calls.
    """

    def __init__(self, target: PortTarget, *, serves: bool, age_s: float, now_s: float) -> None:
        self._target = target
        self._serves = serves
        self._began_at_s = now_s
        self._has_started = serves and age_s >= SETTLED_AFTER_S
        self._container_ports = {port: container_port for container_port, port in target.port_map.items()}
        self.closed = set(target.ports.tcp)
        """The expected TCP ports that have not been seen open yet."""
        self._others: tuple[str, ...] = ()
        self._listening: tuple[int, ...] = ()
        self._others_since_s = now_s
        self._cpu: deque[tuple[float, float]] = deque()

    def record_open_ports(self, ports: Iterable[int]) -> None:
        """Record that these container ports accept connections."""
        before = len(self.closed)
        self.closed.difference_update(ports)
        if len(self.closed) < before and not self._target.ports.is_routed:
            self.closed.clear()

    def record_socket_snapshot(self, sighting: SocketSnapshot, now_s: float) -> None:
        reached = [each for each in sighting.listeners if self._is_reachable(each)]
        self.record_open_ports(
            port for each in reached if each.protocol == "tcp" for port in self._find_container_port(each)
        )
        if any(each.protocol == "udp" and self._target.ports.udp & self._find_container_port(each) for each in reached):
            self.closed.clear()
        tcp = sorted((each for each in sighting.listeners if each.protocol == "tcp"), key=lambda each: each.port)
        reached_ports = {each.port for each in reached if each.protocol == "tcp"}
        # A server on both loopback addresses is named once.
        by_port = {each.port: each for each in sorted(tcp, key=lambda each: (each.port, -each.address.version))}
        others = tuple(
            self._describe_listener(each, is_reached=port in reached_ports) for port, each in by_port.items()
        )
        if others != self._others:
            self._others, self._others_since_s = others, now_s
            self._listening = tuple(self._container_ports.get(port, port) for port in by_port)[:_MAX_LISTED]
        self._cpu.append((now_s, sighting.cpu_s))
        while len(self._cpu) > 2 and self._cpu[1][0] <= now_s - _IDLE_WINDOW_S:
            self._cpu.popleft()

    def compute_verdict(self, now_s: float) -> HealthVerdict:
        if not self.closed:
            return PORTS_OPEN_VERDICT
        is_settled = bool(self._others) and now_s - self._others_since_s >= SETTLED_AFTER_S and self._is_cpu_idle
        is_late = self._has_started or is_settled or now_s - self._began_at_s >= READY_WITHIN_S
        self._has_started = is_late
        if self._serves and not is_late:
            return PORTS_OPEN_VERDICT
        health = Health.DEGRADED if self._serves else Health.UNREADY if is_late else Health.STARTING
        kind, message = (
            FindingKind.CLOSED_PORT,
            describe_closed_ports(self._target.ports.replica, self.closed, is_late=is_late),
        )
        if self._others:
            kind = FindingKind.WRONG_PORT if is_late else FindingKind.SLOW_START
            message += f"; it listens on {_join_truncated(self._others)}"
        elif now_s - self._began_at_s >= _SILENT_AFTER_S:
            kind = FindingKind.CLOSED_PORT if is_late else FindingKind.SLOW_START
            message += "; it listens on no TCP port" if self._cpu else "; its other ports cannot be seen"
        return HealthVerdict(
            health, message, (TaskFinding(kind, tuple(group_into_ranges(self.closed)), self._listening),)
        )

    @property
    def _is_cpu_idle(self) -> bool:
        (first_at_s, first_cpu_s), (last_at_s, last_cpu_s) = self._cpu[0], self._cpu[-1]
        return abs(last_cpu_s - first_cpu_s) <= _IDLE_CORES * (last_at_s - first_at_s)

    def _is_reachable(self, listener: ListeningSocket) -> bool:
        return listener.address.is_unspecified or str(listener.address) == self._target.address

    def _find_container_port(self, listener: ListeningSocket) -> set[int]:
        """Return the container port that a socket serves, if any. The process engine maps it to another number."""
        port = self._container_ports.get(listener.port)
        return {port} if port is not None else set() if listener.port in self._target.port_map else {listener.port}

    def _describe_listener(self, listener: ListeningSocket, *, is_reached: bool) -> str:
        port = self._container_ports.get(listener.port, listener.port)
        if not self._find_container_port(listener):
            return f"{port} of the node instead of $HIVEMIND_PORT_{port}"
        if is_reached:
            return str(port)
        address = f"[{listener.address}]" if listener.address.version == 6 else listener.address
        return f"{address}:{port} only (bind it to 0.0.0.0)"
