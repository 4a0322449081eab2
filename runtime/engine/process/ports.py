"""Finds free ports at the node's address."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, repeat

from runtime.engine.base import ContainerPort, PortProtocol
from runtime.engine.errors import EngineBusy

MANY_PORTS = 32
_FOR_MANY = range(65535, 60999, -1), range(32767, 9999, -1), range(60999, 32767, -1)
"""Where a task with many ports gets them. Linux's default range of ephemeral ports comes last."""
_ATTEMPTS = 20
_KINDS: Mapping[PortProtocol, socket.SocketKind] = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


def free_ports(
    address: str, ports: Sequence[ContainerPort], previous: Mapping[int, int], given: Iterable[int] = ()
) -> dict[int, int]:
    """Map each container port to a free port at `address`, and to its previous port if that is free.

    The ports are not reserved until the task binds them. If another program binds one first, the task exits, and gets
    other ports at its restart. `given` are the ports of other tasks, which they may not have bound yet. Blocks.

    Raises:
        EngineBusy: no free port was found.
    """
    wanted: dict[int, list[PortProtocol]] = {}
    for port in ports:
        wanted.setdefault(port.container_port, []).append(port.protocol)
    used = {*given, *(port.host_port for port in ports)}
    # The kernel's choices would use up the source ports of all connections of this machine.
    many = chain(*_FOR_MANY) if len(wanted) >= MANY_PORTS else None
    chosen: dict[int, int] = {}
    for container_port, protocols in wanted.items():
        earlier = [previous[container_port]] if container_port in previous else []
        for candidate in chain(earlier, many or repeat(0, _ATTEMPTS)):
            free = None if candidate in used else _bindable(address, candidate, protocols)
            if free is not None and free not in used:
                chosen[container_port] = free
                used.add(free)
                break
        else:
            raise EngineBusy(f"no free port at {address} for container port {container_port}")
    return chosen


def has_address(address: str) -> bool:
    """Whether this machine has the address now."""
    return _bindable(address, 0, ("tcp",)) is not None


def _bindable(address: str, port: int, protocols: Sequence[PortProtocol]) -> int | None:
    """`port`, or any port if it is 0, if it is free for all `protocols`; otherwise None."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    for protocol in protocols:
        with socket.socket(family, _KINDS[protocol]) as probe:
            try:
                probe.bind((address, port))
            except OSError:
                return None
            port = probe.getsockname()[1]
    return port
