"""Measures what request holding costs while replicas are ready.

    .venv/bin/python -m scripts.bench.holding [--rounds 41] [--seconds 1]

Requires HAProxy and wrk. Two proxies have Hivemind's configuration for one route, one with the default `hold_timeout`
and one with `0s`. They share one core at the same time, so that other load affects both alike. The ratios are medians
over the rounds. Responses have a few bytes and no TLS, which is the worst case.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from consensus.model.http_route import OFF, HttpRoute
from runtime.network.routes import Backend
from runtime.proxy.config import ListenSettings, NodeEnvironment, compile_config
from runtime.proxy.haproxy import SHARED_POOLS, find_haproxy_binary
from runtime.proxy.route_targets import Replica, RouteTarget
from scripts.bench.domains import REPLICA, answers, measure
from scripts.bench.requirements import require_programs
from tests.support.addresses import free_port
from tests.support.waiting import wait_until

ADDRESS, DOMAIN = "127.0.0.1", "shop.example.com"


@contextmanager
def run_haproxy(folder: Path, port: int, files: Mapping[str, str]) -> Iterator[int]:
    """Yield the process id once the port responds."""
    folder.mkdir()
    for name, content in files.items():
        (folder / name).write_text(content)
    command = [find_haproxy_binary(), SHARED_POOLS, "-db", "-f", str(folder / "haproxy.cfg")]
    with (folder / "log").open("wb") as log, subprocess.Popen(command, stdout=log, start_new_session=True) as process:
        try:
            wait_until(partial(answers, f"http://{ADDRESS}:{port}/", DOMAIN), 30, f"HAProxy in {folder}")
            yield process.pid
        finally:
            process.terminate()


def make_files(folder: Path, port: int, replica_port: int, hold_timeout: str) -> dict[str, str]:
    route = HttpRoute(domain=DOMAIN, tls=OFF, hold_timeout=hold_timeout)
    replica = Replica(Backend("shop.1", "n1", 80, ADDRESS, replica_port), 1)
    target = RouteTarget(app="shop", namespace="default", route=route, strategy="", replicas=(replica,))
    config = compile_config(
        [target],
        listening=ListenSettings(addresses=(ADDRESS,), http_port=port, https_port=None),
        surroundings=NodeEnvironment(folder=folder, api=f"http://{ADDRESS}:{replica_port}", max_connections=400),
        served={},
        access={},
        addresses={target.name: {"shop.1": f"{ADDRESS}:{replica_port}"}},
        clients={},
    )
    return {**config.files, "haproxy.cfg": config.text}


def read_cpu_s(pid: int) -> float:
    return sum(int(each.read_text().split()[0]) for each in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def measure_proxy(port: int, pid: int, seconds: int) -> tuple[float, float]:
    """Return the requests per second, and the proxy's CPU seconds per request."""
    before_s = read_cpu_s(pid)
    measured = measure(f"http://{ADDRESS}:{port}/", DOMAIN, seconds)
    return measured.requests_per_s, (read_cpu_s(pid) - before_s) / measured.count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=41)
    parser.add_argument("--seconds", type=int, default=1)
    settings = parser.parse_args()
    require_programs("haproxy", "wrk")
    with tempfile.TemporaryDirectory() as name, ExitStack() as running:
        replica_port, proxies = free_port(ADDRESS), {}
        replica = {"haproxy.cfg": REPLICA.replace("0.0.0.0:$PORT", f"{ADDRESS}:{replica_port}")}
        running.enter_context(run_haproxy(Path(name, "replica"), replica_port, replica))
        cores = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(cores)})
        for hold in ("60s", "0s"):
            folder, port = Path(name, hold), free_port(ADDRESS)
            files = make_files(folder, port, replica_port, hold)
            proxies[hold] = port, running.enter_context(run_haproxy(folder, port, files))
        os.sched_setaffinity(0, cores - {min(cores)} or cores)
        print(f"load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
        rate_ratios, cpu_ratios = [], []
        for number in range(settings.rounds):
            order = sorted(proxies, reverse=bool(number % 2))
            with ThreadPoolExecutor(len(order)) as pool:
                loads = {hold: pool.submit(measure_proxy, *proxies[hold], settings.seconds) for hold in order}
            (rate, cpu_s), (base_rate, base_cpu_s) = loads["60s"].result(), loads["0s"].result()
            print(f"round {number + 1:2}: {rate:6.0f} requests/s with holding, {base_rate:6.0f} without")
            rate_ratios.append(rate / base_rate)
            cpu_ratios.append(cpu_s / base_cpu_s)
    for what, ratios in (("request rate", rate_ratios), ("CPU per request", cpu_ratios)):
        low, median, high = statistics.quantiles(ratios)
        print(f"{what}, holding / not holding: {median:.3f} (quartiles {low:.3f} and {high:.3f})")


if __name__ == "__main__":
    main()
