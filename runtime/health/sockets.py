"""Read a container's listening sockets and CPU time from /proc."""

import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path

import psutil

from runtime.engine.base import ContainerState
from runtime.health.inferred_ports import FIRST_EPHEMERAL_PORT
from runtime.health.port_verdict import ListeningSocket, SocketSnapshot
from runtime.network.proc_net import list_listeners

_DOCKER_DNS = IPv4Address("127.0.0.11")
"""Docker's resolver listens in the network of each container."""
_SAME_START_S = 60.0


def inspect_sockets(container: ContainerState) -> SocketSnapshot | None:
    """Return the container's listening sockets and CPU time, or None if its processes are not visible. Blocks."""
    if container.pid is None or container.address is None:
        return None
    try:
        main = psutil.Process(container.pid)
        if not _is_main_process(main, container):
            return None
        processes = [main, *main.children(recursive=True)]
        is_shared = container.network_of is not None or _is_own_address(container.address)
        inodes = frozenset(_list_socket_inodes(processes)) if is_shared else None
        listeners = frozenset(
            ListeningSocket(protocol, address, port)
            for protocol in ("tcp", "udp")
            for address, port, inode in list_listeners(_read_proc_net_tables(container.pid, protocol), protocol)
            if address != _DOCKER_DNS and (inodes is None or inode in inodes)
        )
        return SocketSnapshot(listeners, _sum_cpu_s(processes))
    except psutil.Error, OSError:
        # The container has just ended, or its processes are another user's.
        return None


def list_reachable_sockets(container: ContainerState) -> frozenset[ListeningSocket] | None:
    """Return the replica's sockets that other containers can reach; None if this daemon cannot tell. Blocks."""
    if container.pid is None:
        return None
    try:
        main = psutil.Process(container.pid)
        if not _is_main_process(main, container):
            return None
        # If the replica has its own network namespace, the sockets of its sidecars count too.
        is_shared = container.address is not None and _is_own_address(container.address)
        inodes = frozenset(_list_socket_inodes([main, *main.children(recursive=True)])) if is_shared else None
        return frozenset(
            ListeningSocket(protocol, address, port)
            for protocol in ("tcp", "udp")
            for address, port, inode in list_listeners(_read_proc_net_tables(container.pid, protocol), protocol)
            if (inodes is None or inode in inodes) and (is_shared or not address.is_loopback)
            # UDP clients, such as those of DNS and StatsD, look like servers otherwise.
            if protocol == "tcp" or port < FIRST_EPHEMERAL_PORT
        )
    except psutil.Error, OSError:
        # The container has just ended, or its processes are another user's.
        return None


def _is_main_process(process: psutil.Process, container: ContainerState) -> bool:
    """Return whether `process` really is the container's main process, by comparing their start times.

    The pid belongs to an unrelated process if the engine is on another machine or in another pid namespace.
    """
    return abs(process.create_time() - (container.started_at_s or 0.0)) <= _SAME_START_S


def _is_own_address(address: str) -> bool:
    """Return whether `address` is local, which means that the container shares this daemon's network."""
    with socket.socket() as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


def _read_proc_net_tables(pid: int, protocol: str) -> Iterator[str]:
    for name in (protocol, f"{protocol}6"):
        # A kernel without IPv6 lacks the second table.
        with suppress(FileNotFoundError):
            yield from Path(f"/proc/{pid}/net/{name}").read_text().splitlines()[1:]


def _list_socket_inodes(processes: Sequence[psutil.Process]) -> Iterator[int]:
    """Yield the inodes of the processes' sockets, skipping processes and descriptors that vanish meanwhile."""
    for process in processes:
        with suppress(FileNotFoundError, ProcessLookupError):
            for descriptor in list(Path(f"/proc/{process.pid}/fd").iterdir()):
                with suppress(FileNotFoundError):
                    kind, _, inode = os.fspath(descriptor.readlink()).partition(":[")
                    if kind == "socket":
                        yield int(inode.rstrip("]"))


def _sum_cpu_s(processes: Sequence[psutil.Process]) -> float:
    total_s = 0.0
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total_s += times.user + times.system + times.children_user + times.children_system
    return total_s
