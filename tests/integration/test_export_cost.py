"""Tests the resource cost of exporting metrics, traces and logs of 300 containers."""

import time
from collections.abc import Callable

import httpx2
import psutil
import pytest

from tests.integration.test_log_export import served_target
from tests.support.apps import deploy, wait_running
from tests.support.cluster import Cluster

pytestmark = [pytest.mark.docker, pytest.mark.soak]

CONTAINERS = 300
MEASURED_S = 30.0
PORT = 9464
MAX_RATIO = 4.0
"""Each container writes a line a second, so most of the work is that of the logs."""


def _cpu_s(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)


def _measure_cpu_shares(
    daemon: psutil.Process, engine: list[psutil.Process], each_s: Callable[[], None]
) -> tuple[float, float]:
    """The shares of a core that the daemon and the engine use for a while."""
    began_s, before = time.monotonic(), (_cpu_s([daemon]), _cpu_s(engine))
    while (passed_s := time.monotonic() - began_s) < MEASURED_S:
        each_s()
        time.sleep(1)
    return (_cpu_s([daemon]) - before[0]) / passed_s, (_cpu_s(engine) - before[1]) / passed_s


def test_exports_use_few_node_resources(
    cluster: Callable[..., Cluster], docker_host: str, figure: Callable[[str], None]
) -> None:
    one = cluster(nodes=1, runtime="docker", docker_host=docker_host)
    command = ["sh", "-c", "while true; do echo a line of a container; sleep 1; done"]
    # The bridge of a test engine has addresses for 250 containers.
    alike = {"network_mode": "host", "stop_grace_period": "200ms"}
    body = {"name": "many", "image": "busybox:local", "command": command, **alike}
    deploy(one, 1, {**body, "replicas": CONTAINERS}, running=False)
    wait_running(one, 1, "many", CONTAINERS, timeout_s=400)
    daemon, socket = psutil.Process(one.node(1).pid), docker_host.removeprefix("unix://")
    engine = [each for each in psutil.process_iter() if each.name() == "dockerd" and socket in " ".join(each.cmdline())]
    time.sleep(10)  # The work of the start is over.
    off = _measure_cpu_shares(daemon, engine, lambda: None)
    with served_target() as target, one.client(1, timeout_s=30) as client:
        for name, settings in (
            ("metrics", {"port": PORT}),
            ("tracing", {"endpoint": f"{target.url}/v1/traces"}),
            ("logging", {"endpoint": target.url}),
        ):
            answer = client.post(f"/api/observability/{name}/configure", json=settings)
            assert answer.status_code == 200, answer.text
        metrics = f"http://{one.node(1).address}:{PORT}/metrics"
        on = _measure_cpu_shares(daemon, engine, lambda: httpx2.get(metrics).raise_for_status())
        assert len(target.stored) > CONTAINERS * MEASURED_S / 2
    memory = daemon.memory_info().rss / 2**20
    figure(f"exports of {CONTAINERS} containers: daemon {off[0]:.1%} → {on[0]:.1%} of a core, {memory:.0f} MiB")
    figure(f"exports of {CONTAINERS} containers: engine {off[1]:.1%} → {on[1]:.1%} of a core")
    assert on[0] < max(0.3, MAX_RATIO * off[0])
