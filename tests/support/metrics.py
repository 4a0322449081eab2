"""Reads single values from a daemon's ``GET /metrics``."""

import psutil

from tests.support.cluster import Cluster


def metric(cluster: Cluster, number: int, name: str) -> float:
    """The value of a series, which is named with its labels. Raises KeyError if it does not exist."""
    for line in page(cluster, number).splitlines():
        series, _, value = line.rpartition(" ")
        if series == name:
            return float(value)
    raise KeyError(name)


def page(cluster: Cluster, number: int) -> str:
    with cluster.client(number, timeout_s=30) as client:
        answer = client.get("/api/metrics")
        assert answer.status_code == 200, answer.text
        return answer.text


def longest_steps(cluster: Cluster, number: int) -> str:
    """A description of the longest steps of the daemon's event loop, with the names of their tasks."""
    steps = []
    text = page(cluster, number)
    for series, unit in (("hivemind_loop_lag_max_seconds", "ms"), ("hivemind_loop_lag_max_cpu_seconds", "ms of CPU")):
        help_text = text.partition(f"# HELP {series} ")[2].splitlines()[0]
        name = help_text.rpartition("(")[2].rstrip(")")
        steps.append(f"{metric(cluster, number, series) * 1000:.1f} {unit} in {name}")
    return ", ".join(steps)


def measure_longest_share(cluster: Cluster) -> float:
    """Returns the CPU time of the longest step of any daemon, as a share of all CPU time of the busiest daemon.

    Work that is not split into steps has a large share on any machine. A limit in milliseconds would not do: virtual
    machines bill their own pauses, of 100 ms and more, to whichever step is running.
    """
    longest_s = max(metric(cluster, node.number, "hivemind_loop_lag_max_cpu_seconds") for node in cluster.nodes)
    return longest_s / max(float(sum(psutil.Process(node.pid).cpu_times()[:2])) for node in cluster.nodes)
