"""Find free host ports for the process engine's tasks, which all listen on the node's own IP address."""

import socket
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, repeat

from runtime.engine.base import ContainerPort, PortProtocol
from runtime.engine.errors import EngineBusy

MANY_PORTS = 32
_BULK_PORT_RANGES = range(65535, 60999, -1), range(32767, 9999, -1), range(60999, 32767, -1)
"""The port ranges for a task with many ports, in order of preference. Linux's default ephemeral range is last."""
_ATTEMPTS = 20
_KINDS: Mapping[PortProtocol, socket.SocketKind] = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


def free_ports(
    address: str, ports: Sequence[ContainerPort], previous: Mapping[int, int], given: Iterable[int] = ()
) -> dict[int, int]:
    """Map each container port to a free port at `address`, preferring the port that it had before.

    The ports are not reserved until the task binds them. If another program binds one first, the task exits, and gets
    other ports at its restart. `given` are the ports of other tasks, which they may not have bound yet. Blocks.

    Raises:
        EngineBusy: no free port was found.
    """
    wanted: dict[int, list[PortProtocol]] = {}
    for port in ports:
        wanted.setdefault(port.container_port, []).append(port.protocol)
    used = {*given, *(port.host_port for port in ports)}
    # Letting the kernel choose so many ports would use up the ephemeral source ports of the whole machine.
    many = chain(*_BULK_PORT_RANGES) if len(wanted) >= MANY_PORTS else None
    chosen: dict[int, int] = {}
    for container_port, protocols in wanted.items():
        earlier = [previous[container_port]] if container_port in previous else []
        for candidate in chain(earlier, many or repeat(0, _ATTEMPTS)):
            free = None if candidate in used else _try_bind_port(address, candidate, protocols)
            if free is not None and free not in used:
                chosen[container_port] = free
                used.add(free)
                break
        else:
            raise EngineBusy(f"no free port at {address} for container port {container_port}")
    return chosen


def machine_has_ip_address(address: str) -> bool:
    """Return whether this machine currently has the IP address."""
    return _try_bind_port(address, 0, ("tcp",)) is not None


def _try_bind_port(address: str, port: int, protocols: Sequence[PortProtocol]) -> int | None:
    """Return `port` if it can be bound for all `protocols`, otherwise None. For port 0, the kernel chooses one."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    for protocol in protocols:
        with socket.socket(family, _KINDS[protocol]) as probe:
            try:
                probe.bind((address, port))
            except OSError:
                return None
            port = probe.getsockname()[1]
    return port
