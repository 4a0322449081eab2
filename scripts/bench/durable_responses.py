"""Compares a route with `durable_responses` with a plain route to the same nginx, on three hosts.

    .venv/bin/python -m scripts.bench.durable_responses [--rounds 7] [--seconds 2]

Requires root, wrk, and what the lab needs. Requests enter at a node that does not write the volume. Each PUT stores a
file of 4 KiB. The cases take turns, and all figures are medians over the rounds. One writer waits for one transfer, so
its latency is the unit for that of 16.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median, quantiles

from scripts.bench.domains import measure
from scripts.bench.requirements import require_lab, require_programs
from tests.e2e.copied_databases import Site
from tests.e2e.file_site import DURABLE, PLAIN, connect, open_file_site, read_replication

WRITERS = 16


def write(site: Site, node: int, domain: str, method: str, writers: int, seconds: int) -> list[float]:
    """Return the latency of each request in milliseconds. A POST changes nothing."""

    def run(number: int) -> list[float]:
        latencies, until_s = [], time.perf_counter() + seconds
        with connect(site, node, domain) as client:
            while (began_s := time.perf_counter()) < until_s:
                client.request(method, f"/{number}" if method == "PUT" else "/", content=bytes(4096)).raise_for_status()
                latencies.append(1000 * (time.perf_counter() - began_s))
        return latencies

    with ThreadPoolExecutor(writers) as pool:
        return [each for latencies in pool.map(run, range(writers)) for each in latencies]


def run_round(site: Site, node: int, number: int, seconds: int) -> dict[str, float]:
    url, order = f"http://{site.cluster.node(node).address}/", (PLAIN, DURABLE)[:: 1 if number % 2 else -1]
    reads = {domain: measure(url, domain, seconds).requests_per_s for domain in order}
    plain = write(site, node, PLAIN, "PUT", 1, 1)
    unchanged = write(site, node, DURABLE, "POST", 1, 1)
    one, many = (write(site, node, DURABLE, "PUT", writers, seconds) for writers in (1, WRITERS))
    if (status := site.call("GET", "/stacks/files")["durable_responses"])["state"] != "active":
        raise RuntimeError(f"responses did not wait for a replica: {status['reason']}")
    return {
        "GETs per second, plain": reads[PLAIN],
        "GET rate, durable / plain": reads[DURABLE] / reads[PLAIN],
        "PUT, plain (ms)": median(plain),
        "POST without a change, durable (ms)": median(unchanged),
        "PUT, durable (ms)": median(one),
        "PUT, durable, 16 writers (ms)": median(many),
        "95th percentile, 16 writers / one": quantiles(many, n=20, method="inclusive")[-1]
        / quantiles(one, n=20, method="inclusive")[-1],
        "write rate, 16 writers / one": WRITERS * len(many) / sum(many) / (len(one) / sum(one)),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=2)
    settings = parser.parse_args()
    require_programs("haproxy", "wrk", "nginx")
    require_lab()
    figures: dict[str, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder, open_file_site(Path(folder)) as site:
        node = min(set(site.cluster.numbers) - {site.cluster.number_of(read_replication(site)["writer"])})
        for number in range(settings.rounds):
            for name, value in run_round(site, node, number, settings.seconds).items():
                figures[name].append(value)
    for name, values in figures.items():
        print(f"{name:40} {median(values):9.2f}  ({min(values):.2f} to {max(values):.2f})")


if __name__ == "__main__":
    main()
