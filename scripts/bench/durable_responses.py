"""Compares a route with `durable_responses` with a plain route to the same nginx, on three hosts.

    .venv/bin/python -m scripts.bench.durable_responses [--rounds 7] [--seconds 2]

Requires root, wrk, and what the lab needs. Requests enter at a node that does not write the volume. Each PUT stores a
file of 4 KiB. The cases take turns, and all figures are medians over the rounds. One writer waits for one transfer, so
its latency is the unit for that of 16.
"""

import argparse
import tempfile
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import NamedTuple

from scripts.bench.domains import measure, run_wrk
from scripts.bench.requirements import require_lab, require_programs
from tests.e2e.copied_databases import Site
from tests.e2e.file_site import DURABLE, PLAIN, open_file_site, read_replication

WRITERS = 16
_WRITER = """
local count, body = 0, string.rep("x", 4096)
function request()
  count = count + 1
  return wrk.format(METHOD, METHOD == "PUT" and "/" .. count % FILES or "/", nil, body)
end
function done(summary, latency)
  print(latency:percentile(50) / 1000, latency:percentile(95) / 1000, summary.requests / summary.duration * 1e6)
end
"""


class Writes(NamedTuple):
    median_ms: float
    p95_ms: float
    per_s: float


def write(url: str, domain: str, method: str, writers: int, seconds: int) -> Writes:
    """A POST changes nothing. The writers are wrk's, because threads of Python would take a core from the nodes."""
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        script.write(f'local METHOD, FILES = "{method}", {WRITERS}\n{_WRITER}')
        script.flush()
        report = run_wrk(url, domain, writers, seconds, "-s", script.name)
    return Writes(*map(float, report.split()[-3:]))


def run_round(site: Site, node: int, number: int, seconds: int) -> dict[str, float]:
    url, order = f"http://{site.cluster.node(node).address}/", (PLAIN, DURABLE)[:: 1 if number % 2 else -1]
    reads = {domain: measure(url, domain, seconds).requests_per_s for domain in order}
    plain = write(url, PLAIN, "PUT", 1, 1)
    unchanged = write(url, DURABLE, "POST", 1, 1)
    one, many = (write(url, DURABLE, "PUT", writers, seconds) for writers in (1, WRITERS))
    if (status := site.call("GET", "/stacks/files")["durable_responses"])["state"] != "active":
        raise RuntimeError(f"responses did not wait for a replica: {status['reason']}")
    return {
        "GETs per second, plain": reads[PLAIN],
        "GET rate, durable / plain": reads[DURABLE] / reads[PLAIN],
        "PUT, plain (ms)": plain.median_ms,
        "POST without a change, durable (ms)": unchanged.median_ms,
        "PUT, durable (ms)": one.median_ms,
        "PUT, durable, 16 writers (ms)": many.median_ms,
        "95th percentile, 16 writers / one": many.p95_ms / one.p95_ms,
        "write rate, 16 writers / one": many.per_s / one.per_s,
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
