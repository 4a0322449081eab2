"""Tests the CPU and memory usage of an idle daemon."""

import time
from collections.abc import Callable
from itertools import pairwise

import psutil
import pytest

from tests.support.cluster import Cluster
from tests.support.leaders import wait_all_voting

CPU_PERCENT = 3.0
LEAK_BYTES_PER_S = 32 * 1024
INTERVALS = 5
COUNTING_S = 0.07
"""The usual CPU time of `_measure_slowdown`'s computation."""


@pytest.fixture
def three(tmp_path):
    """A forked daemon would also count the test server's clients, and libraries that a real one never imports."""
    with Cluster(data_dir=tmp_path, executed=True) as cluster:
        wait_all_voting(cluster)
        yield cluster


def _measure_slowdown() -> float:
    """How many times slower than usual this machine computes now, at least 1: its cores may share units and caches."""
    start_s = time.process_time()
    sum(number * number for number in range(1_000_000))
    return max(1.0, (time.process_time() - start_s) / COUNTING_S)


def _read_private_bytes(process: psutil.Process) -> int:
    """Leaves out the pages of files, which the kernel may drop at any time."""
    memory = process.memory_info()
    return memory.rss - memory.shared


@pytest.mark.parametrize("measured_s", [5.0, pytest.param(60.0, marks=pytest.mark.soak)])
def test_an_idle_daemon_uses_few_resources(three: Cluster, measured_s: float, figure: Callable[[str], None]) -> None:
    """Asserts twice the target for CPU, because other processes on a shared machine displace the caches.

    A leak adds memory in every interval, unlike a late import or a buffer that grows once.
    """
    processes = [psutil.Process(node.pid) for node in three.nodes]
    before = [sum(process.cpu_times()[:2]) for process in processes]
    start_s, slowness = time.monotonic(), _measure_slowdown()
    readings = {process: [_read_private_bytes(process)] for process in processes}
    for _ in range(INTERVALS):
        time.sleep(measured_s / INTERVALS)
        for process in processes:
            readings[process].append(_read_private_bytes(process))
    slowness = max(slowness, _measure_slowdown())
    took_s = time.monotonic() - start_s
    for node, process, cpu_s in zip(three.nodes, processes, before, strict=True):
        percent = 100 * (sum(process.cpu_times()[:2]) - cpu_s) / took_s
        resident = process.memory_info().rss
        figure(f"idle: node {node.number}: {percent:.2f} % of one core, {resident / 2**20:.1f} MiB resident")
        assert percent < 2 * CPU_PERCENT * slowness
        growth_bytes = [later - earlier for earlier, later in pairwise(readings[process])]
        assert min(growth_bytes) < LEAK_BYTES_PER_S * measured_s / INTERVALS, growth_bytes
