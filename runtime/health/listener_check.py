"""Poll a container's listening sockets, to learn whether it is a server and its expected ports are open."""

from collections.abc import Callable

import trio

from runtime.engine.base import ContainerState
from runtime.health import postgres_ping, sockets
from runtime.health.aggregation import HealthVerdict
from runtime.health.inferred_ports import ListenerPollResult, ReadinessPortWait

_MAX_PAUSE_S = 15.0
_WAITING, _SILENT, _LISTENING = (0.1, 0.04), (0.25, 0.1), (1.0, 0.25)
"""The poll timing in each phase: the minimum interval, and the interval as a fraction of the elapsed time."""
_SETTLED_AFTER_S = 120.0
"""Polling stops once a server's ports have been unchanged for this long."""
_MAX_BLIND_CHECKS = 3
_MAX_PORTS = 16


async def watch_listeners(
    container: ContainerState,
    wait: ReadinessPortWait | None,
    *,
    age_s: float,
    changed: Callable[[ListenerPollResult], None],
) -> None:
    """Poll the container's sockets and call `changed` with each new result, until its ports have settled.

    `age_s` is how long the container has been running.
    """
    began_at_s = trio.current_time()
    started_at_s = changed_at_s = began_at_s - max(0.0, age_s)
    container_ports = {port: container_port for container_port, port in container.port_map.items()}
    told: ListenerPollResult | None = None
    ports: frozenset[int] = frozenset()
    blind_checks = 0
    while blind_checks < _MAX_BLIND_CHECKS:
        found = await trio.to_thread.run_sync(sockets.list_reachable_sockets, container, abandon_on_cancel=True)
        now_s, before = trio.current_time(), ports
        blind_checks = blind_checks + 1 if found is None else 0
        ports = frozenset(container_ports.get(each.port, each.port) for each in found or () if each.protocol == "tcp")
        if ports != before and (told is not None or wait is not None):
            changed_at_s = now_s
        waiting = None
        if wait is not None and found is not None and now_s - started_at_s < wait.limit_s:
            waiting = await _evaluate_port_wait(wait, container, ports, now_s - changed_at_s)
        if waiting is None:
            wait = None
        result = ListenerPollResult(None if found is None else bool(found), tuple(sorted(ports)[:_MAX_PORTS]), waiting)
        if result != told:
            told = result
            changed(result)
        if found and wait is None and now_s - changed_at_s >= _SETTLED_AFTER_S:
            return
        shortest_s, share = _WAITING if wait is not None else _LISTENING if found else _SILENT
        await trio.sleep(min(_MAX_PAUSE_S, max(shortest_s, share * (now_s - began_at_s))))


async def _evaluate_port_wait(
    wait: ReadinessPortWait, container: ContainerState, ports: frozenset[int], unchanged_s: float
) -> HealthVerdict | None:
    """Return a health status that explains which ports the container has yet to open, or None if it is ready."""
    if not wait.has_opened_all_ports(ports, unchanged_s):
        return wait.make_waiting_verdict(ports)
    for port in wait.list_postgres_ports(ports):
        if container.address and await postgres_ping.is_rejecting_connections(
            container.address, container.port_map.get(port, port), is_postgres=wait.is_postgres
        ):
            return wait.make_waiting_verdict(ports, is_rejecting=True)
    return None
