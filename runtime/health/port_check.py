"""Probe a container's routed or published ports until they accept connections, and then stop probing."""

import itertools
from collections.abc import Callable, Sequence

import trio

from runtime.engine.base import ContainerState
from runtime.health import sockets
from runtime.health.aggregation import HealthVerdict
from runtime.health.port_verdict import PORTS_OPEN_VERDICT, PortEvaluator, PortTarget, SocketSnapshot

_PORTS_AT_ONCE = 16
_CONNECT_TIMEOUT_S = 1.0
_MIN_PAUSE_S, _MAX_PAUSE_S = 0.01, 2.0
_PAUSE_SHARE = 0.03
"""The delay between probes as a fraction of the elapsed time, so a replica gets traffic at most 3 % late."""
_FIRST_INSPECTION_S, _INSPECTION_INTERVAL_S = 0.5, 1.0
_UNREACHABLE_FOR_S = 3.0


async def probe_ports_until_open(
    target: PortTarget,
    container: ContainerState,
    *,
    serves: bool,
    age_s: float,
    changed: Callable[[HealthVerdict], None],
) -> None:
    """Probe the ports until all accept connections, and call `changed` with each new health status.

    The last one is `PORTS_OPEN_VERDICT`.

    `serves` says whether the container already receives requests, and `age_s` is how long it has been running.
    """
    began_at_s = refused_at_s = trio.current_time()
    judge = PortEvaluator(target, serves=serves, age_s=age_s, now_s=began_at_s)
    turns = itertools.cycle(sorted(judge.closed))
    sighting_at_s = began_at_s + _FIRST_INSPECTION_S
    told: HealthVerdict | None = None
    while True:
        ports = [port for port in itertools.islice(turns, _PORTS_AT_ONCE) if port in judge.closed]
        answers = await _try_connect_to_ports(target, list(dict.fromkeys(ports)))
        judge.record_open_ports(port for port, accepted in answers.items() if accepted)
        now_s = trio.current_time()
        refused_at_s = now_s if answers or not ports else refused_at_s
        if judge.closed and now_s >= sighting_at_s:
            sighting_at_s = now_s + _INSPECTION_INTERVAL_S
            if (sighting := await _inspect_sockets(container)) is not None:
                judge.record_socket_snapshot(sighting, now_s)
            elif target.ports.udp or now_s - refused_at_s >= _UNREACHABLE_FOR_S:
                # Neither a connection nor /proc can show that the replica is not ready, so it must not be held back.
                break
            if judge.closed and (verdict := judge.compute_verdict(now_s)) != told:
                told = verdict
                changed(verdict)
        if not judge.closed:
            break
        await trio.sleep(min(_MAX_PAUSE_S, max(_MIN_PAUSE_S, _PAUSE_SHARE * (now_s - began_at_s))))
    changed(PORTS_OPEN_VERDICT)


async def _inspect_sockets(container: ContainerState) -> SocketSnapshot | None:
    return await trio.to_thread.run_sync(sockets.inspect_sockets, container, abandon_on_cancel=True)


async def _try_connect_to_ports(target: PortTarget, ports: Sequence[int]) -> dict[int, bool]:
    """Map each container port to whether it accepted a connection. Ports that do not respond at all are omitted."""
    answers: dict[int, bool] = {}

    async def connect(port: int) -> None:
        family = trio.socket.AF_INET6 if ":" in target.address else trio.socket.AF_INET
        try:
            with trio.socket.socket(family) as probe:
                await probe.connect((target.address, target.port_map.get(port, port)))
                # A connection to an unused local port can get that same port as its source, and connect to itself.
                answers[port] = probe.getsockname() != probe.getpeername()
        except ConnectionRefusedError:
            answers[port] = False
        except OSError:
            return

    with trio.move_on_after(_CONNECT_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for port in ports:
                nursery.start_soon(connect, port)
    return answers
