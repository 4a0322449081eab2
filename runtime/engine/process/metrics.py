"""Measure a process-engine task's CPU, memory and disk I/O, summed over its processes.

The psutil calls run in worker threads.
"""

import time

import anyio
import anyio.to_thread
import psutil
from msgspec import Struct

from runtime.container_access import ContainerStats
from runtime.engine.base import CpuTime

_FIRST_INTERVAL_S = 0.25
_MAX_SAMPLE_AGE_S = 60.0


class ProcessTreeUsage(Struct, frozen=True):
    """The resource usage of a process tree at the monotonic time `at_s`."""

    at_s: float
    cpu_s: float
    memory_bytes: int
    read_bytes: int
    write_bytes: int


def measure_tree_usage(shim_pid: int) -> ProcessTreeUsage:
    """Sum the usage of all descendants of the task's supervisor (the shim).

    Memory that several processes share is counted once for each.
    """
    cpu_s, memory_bytes, read_bytes, write_bytes = 0.0, 0, 0, 0
    try:
        processes = psutil.Process(shim_pid).children(recursive=True)
    except psutil.NoSuchProcess:
        processes = []
    for process in processes:
        try:
            with process.oneshot():
                times = process.cpu_times()
                cpu_s += times.user + times.system + times.children_user + times.children_system
                memory_bytes += process.memory_info().rss
            io = process.io_counters()
            read_bytes += io.read_bytes
            write_bytes += io.write_bytes
        except psutil.NoSuchProcess, psutil.AccessDenied:
            continue
    return ProcessTreeUsage(time.monotonic(), cpu_s, memory_bytes, read_bytes, write_bytes)


class UsageMeter:
    """Measures CPU use since the previous sample of the same run, or over 0.25 s if there is none."""

    def __init__(self) -> None:
        self._last: dict[int, ProcessTreeUsage] = {}

    async def sample(self, shim_pid: int, memory_limit_bytes: int | None) -> ContainerStats:
        """Return one statistics sample. Network usage is unknown, because tasks share the host's network."""
        before = self._last.get(shim_pid)
        if before is None or not _FIRST_INTERVAL_S <= time.monotonic() - before.at_s <= _MAX_SAMPLE_AGE_S:
            before = await anyio.to_thread.run_sync(measure_tree_usage, shim_pid)
            await anyio.sleep(_FIRST_INTERVAL_S)
        now = await anyio.to_thread.run_sync(measure_tree_usage, shim_pid)
        oldest_s = now.at_s - _MAX_SAMPLE_AGE_S
        self._last = {pid: usage for pid, usage in self._last.items() if usage.at_s > oldest_s}
        self._last[shim_pid] = now
        return ContainerStats(
            timestamp_s=time.time(),
            cpu_percent=max(0.0, (now.cpu_s - before.cpu_s) / (now.at_s - before.at_s) * 100),
            memory_bytes=now.memory_bytes,
            memory_limit_bytes=memory_limit_bytes,
            network_rx_bytes=None,
            network_tx_bytes=None,
            block_read_bytes=now.read_bytes,
            block_write_bytes=now.write_bytes,
        )

    async def cpu_time(self, shim_pid: int) -> CpuTime:
        """Return the CPU time that the task has used so far."""
        usage = await anyio.to_thread.run_sync(measure_tree_usage, shim_pid)
        return CpuTime(time.time(), usage.cpu_s)
