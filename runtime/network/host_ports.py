"""Read from /proc which ports this machine's programs listen on. All functions raise OSError."""

from collections.abc import Callable
from pathlib import Path

from runtime.network.proc_net import parse_listening_tcp_ports, parse_listening_udp_ports

PROC = Path("/proc")
_PARSERS = {"tcp": parse_listening_tcp_ports, "udp": parse_listening_udp_ports}


def read_ephemeral_port_range(proc: Path = PROC) -> range:
    """Return the kernel's range of ephemeral ports (ip_local_port_range)."""
    first, last = map(int, (proc / "sys/net/ipv4/ip_local_port_range").read_text().split())
    return range(first, last + 1)


def list_listening_ports(bind: str, protocol: str, matters: Callable[[int], bool], proc: Path = PROC) -> set[int]:
    """Return the ports on which a listening socket conflicts with binding to the address `bind`. Blocks.

    Only ports for which `matters` returns True are considered.
    """
    ports: set[int] = set()
    for name in (protocol, f"{protocol}6"):
        try:
            with (proc / "self/net" / name).open() as lines:
                next(lines, None)
                ports.update(port.host_port for port in _PARSERS[protocol](lines, bind, matters))
        except FileNotFoundError:
            # This kernel has no IPv6.
            continue
    return ports
