"""Measures the CPU that one write costs each node, in clusters of real daemons.

    .venv/bin/python -m scripts.bench.write_cpu [--nodes 5 50] [--writes 50] [--before COMMIT]

One client deploys apps without replicas at the leader, in two ways. In "one after the other" it sends each write when
the last is answered. "Single" writes are so far apart that each wakes a sleeping node with cold caches, and shares no
message or sync with another: the dearest case. Blocks of writes alternate with idle blocks of the same length, whose
CPU is subtracted. The leader's figure includes the HTTP request.
"""

import argparse
import os
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, count
from pathlib import Path
from statistics import mean, median

from scripts.bench.crowd import Crowd
from scripts.bench.growth_kinds import deploy_app
from scripts.bench.hivemind_nodes import ApiClient
from scripts.bench.in_turn import threads_cpu_s
from tests.support.cluster import PROGRAM
from tests.support.released import released_program

BLOCKS = 5
_SETTLE_S = 5.0
_TAIL_S = 0.5
"""How long after the last write of a block the nodes may still work on it."""


def measure_cpu_s(pids: Sequence[int], work: Callable[[], object]) -> list[float]:
    """Return the CPU that each process uses during `work`."""
    before_s = [threads_cpu_s(pid) for pid in pids]
    work()
    return [threads_cpu_s(pid) - used_s for pid, used_s in zip(pids, before_s, strict=True)]


def measure_block(pids: Sequence[int], write: Callable[[], object], writes: int, pause_s: float) -> list[float]:
    """Return the CPU of each process for one write, beyond its idle usage, in milliseconds."""

    def write_all() -> None:
        for _ in range(writes):
            write()
            time.sleep(pause_s)
        time.sleep(_TAIL_S)

    began_s = time.monotonic()
    busy = measure_cpu_s(pids, write_all)
    idle = measure_cpu_s(pids, partial(time.sleep, time.monotonic() - began_s))
    return [1000 * (busy_s - idle_s) / writes for busy_s, idle_s in zip(busy, idle, strict=True)]


def measure_cluster(crowd: Crowd, names: Iterator[str], writes: int, pause_s: float) -> dict[str, list[float]]:
    """Return each node's CPU for one write in milliseconds, by role. Each block has `writes` writes."""
    leader = crowd.find_leader()
    voters = crowd.call(leader, "GET", "/api/cluster")["voters"]
    client = ApiClient(leader.address, crowd.admin_password)

    def deploy() -> None:
        request = deploy_app(next(names))
        client.call(request.method, f"/api{request.path}", request.body)

    deploy()
    blocks = [measure_block([node.pid for node in crowd.running], deploy, writes, pause_s) for _ in range(BLOCKS)]
    by_role: dict[str, list[float]] = {}
    for place, node in enumerate(crowd.running):
        role = "leader" if node is leader else "voter" if node.name in voters else "learner"
        by_role.setdefault(role, []).append(median(block[place] for block in blocks))
    return by_role


def format_roles(by_role: dict[str, list[float]]) -> str:
    roles = ", ".join(f"{role} ({len(figures)}) {mean(figures):.2f}" for role, figures in sorted(by_role.items()))
    return f"{roles}; load {os.getloadavg()[0]:.1f}"


def measure_program(program: Sequence[str], folder: Path, sizes: Sequence[int], writes: int) -> dict[str, float]:
    """Print the figures of one version at each size. Returns the median node's CPU in milliseconds, by row."""
    names, medians = (f"app-{number}" for number in count()), {}
    ways = {"one after the other": (writes, 0.0), "single": (max(1, writes // 5), 0.2)}
    with Crowd(data_dir=folder, nodes=sizes[0], capacity=sizes[-1], program=program) as crowd:
        for size in sizes:
            crowd.grow(size)
            time.sleep(_SETTLE_S)
            for way, (block_writes, pause_s) in ways.items():
                row, by_role = f"{size} daemons, {way}", measure_cluster(crowd, names, block_writes, pause_s)
                medians[row] = median(chain.from_iterable(by_role.values()))
                print(f"{row}: {medians[row]:.2f} ms of CPU on the median node; {format_roles(by_role)}", flush=True)
    return medians


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[5, 50], help="the sizes of the clusters")
    parser.add_argument("--writes", type=int, default=50, help="in each block; a fifth of that for single writes")
    parser.add_argument("--before", metavar="COMMIT", help="measure the daemons of this commit afterwards")
    options = parser.parse_args()
    sizes = sorted(options.nodes)
    with tempfile.TemporaryDirectory(prefix="bench-write-cpu-") as folder:
        now = measure_program(PROGRAM, Path(folder, "now"), sizes, options.writes)
        if options.before:
            print(f"commit {options.before}", flush=True)
            program = released_program(Path(folder, "release"), options.before)
            for row, cpu_ms in measure_program(program, Path(folder, "before"), sizes, options.writes).items():
                print(f"{row}: now / before {now[row] / cpu_ms:.2f}")


if __name__ == "__main__":
    main()
