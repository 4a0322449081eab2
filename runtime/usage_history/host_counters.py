"""Read the machine's cumulative CPU, memory and network usage. Source: proc_stat(5), proc_meminfo(5)."""

from pathlib import Path

import psutil

from runtime.engine.base import ContainerUsage
from runtime.usage_history.container_counters import read_traffic_bytes

_DEFAULT_ROUTE = b"00000000"


def read_host_usage(proc: Path = Path("/proc")) -> ContainerUsage:
    """Return the machine's usage counters. Traffic counts only interfaces with a default route. Raises OSError."""
    times = psutil.cpu_times()
    # Skip the last two fields, guest time, which is already included in user time.
    busy_s = sum(times[:8]) - times.idle - times.iowait - times.steal
    memory = psutil.virtual_memory()
    received, sent = None, None
    if interfaces := _list_default_route_interfaces(proc):
        received, sent = read_traffic_bytes(str(proc / "self/net"), interfaces)
    return ContainerUsage(
        cpu_s=busy_s, memory_bytes=memory.total - memory.available, received_bytes=received, sent_bytes=sent
    )


def _list_default_route_interfaces(proc: Path) -> set[bytes]:
    """Return the names of the interfaces that have a default route."""
    try:
        rows = [line.split() for line in (proc / "net/route").read_bytes().splitlines()[1:]]
    except OSError:
        return set()
    return {row[0] for row in rows if len(row) > 1 and row[1] == _DEFAULT_ROUTE}
