"""Measures what the observation of domains costs, beside version 0.4.0, which observes nothing.

    .venv/bin/python -m scripts.bench.observing [--domains 200] [--idle 120] [--rounds 30]

Requires root, HAProxy and wrk. Each version has one daemon, and one app with all domains over HTTPS, without visitors.
The CPU is that of the daemon and its HAProxy, in percent of one core. The rate is that of redirects, which the proxy
answers itself, so that no replica hides its cost.
"""

import argparse
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import psutil

from scripts.bench.requirements import require_programs, require_root
from tests.support.cluster import PROGRAM, Cluster
from tests.support.released import RELEASES, released_program
from tests.support.waiting import wait_until

_REDIRECTED = "moved.test"
_SETTLE_S = 30.0


def start(stack: ExitStack, folder: Path, program: Sequence[str], domains: int) -> Cluster:
    """Start a daemon, and return when all domains have their certificates."""
    cluster = stack.enter_context(Cluster(nodes=1, data_dir=folder, program=program, executed=True))
    routes = [{"domain": f"site-{number}.test"} for number in range(domains)]
    routes.append({"domain": _REDIRECTED, "tls": "off", "redirect": "https://site-0.test"})
    app = {"name": "web", "image": "hivemind/whoami", "ports": [{"container_port": 80}], "routes": routes}
    with cluster.client(1) as client:
        client.post("/api/deploy", json=app).raise_for_status()

        def count_valid() -> int:
            found = client.get("/api/certificates", params={"limit": 1000}).json()["data"]["certificates"]
            return sum(each["status"] == "valid" for each in found)

        wait_until(lambda: count_valid() >= min(domains, 1000), 600, "the certificates", poll_s=2)
    return cluster


def read_cpu_s(cluster: Cluster) -> float:
    """Return the CPU time of the daemon and of the processes of its HAProxy."""
    node = cluster.node(1)
    proxies = (each for each in psutil.process_iter(["name", "cmdline"]) if each.info["name"] == "haproxy")
    own = [each for each in proxies if node.name in " ".join(each.info["cmdline"])]
    return sum(sum(each.cpu_times()[:2]) for each in (psutil.Process(node.pid), *own))


def measure_rate(cluster: Cluster) -> float:
    """Return the requests a second."""
    command = ["wrk", "-t1", "-c32", "-d1s", "-H", f"Host: {_REDIRECTED}", f"http://{cluster.node(1).address}/"]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return float(re.findall(r"Requests/sec:\s+(\S+)", output)[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--domains", type=int, default=200)
    parser.add_argument("--idle", type=float, default=120.0, help="seconds")
    parser.add_argument("--rounds", type=int, default=30)
    settings = parser.parse_args()
    require_programs("haproxy", "wrk")
    require_root()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        programs = {"now": PROGRAM, "0.4.0": released_program(folder / "release", RELEASES[4])}
        clusters = {name: start(stack, folder / name, program, settings.domains) for name, program in programs.items()}
        time.sleep(_SETTLE_S)
        before_s = {name: read_cpu_s(each) for name, each in clusters.items()}
        time.sleep(settings.idle)
        for name, each in clusters.items():
            print(f"{name}: {100 * (read_cpu_s(each) - before_s[name]) / settings.idle:.2f} % of a core")
        ratios = []
        for number in range(settings.rounds):
            rates = {name: measure_rate(clusters[name]) for name in sorted(clusters, reverse=bool(number % 2))}
            ratios.append(rates["now"] / rates["0.4.0"])
        print(
            f"requests a second beside 0.4.0: {statistics.median(ratios):.3f} ({min(ratios):.2f} to {max(ratios):.2f})"
        )


if __name__ == "__main__":
    main()
