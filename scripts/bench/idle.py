"""Measures the CPU and memory of three daemons, first idle and then under a write load.

    .venv/bin/python scripts/bench/idle.py --idle 60 --load 20 --json FILE

The daemons run on loopback with the process engine. With `--runtime docker`, each has a host of tests/lab, with Docker
and the overlay, which requires root. CPU is the average in percent of one core, memory the usage at the end of each
phase; `uss` is the private memory.

The load is that of tests/support/ledger.py: six clients write to one follower without pause.
`longest step` is the longest step of a daemon's event loop since its start, from the daemon's own metric. It is wall
clock time, and includes time in which the kernel ran other processes.
"""

import argparse
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import fmean
from types import FrameType
from typing import Any

# Replace this script's directory in the path: its membership.py would hide the package of that name.
sys.path[0] = str(Path(__file__).resolve().parents[2])

import msgspec  # noqa: E402
import psutil  # noqa: E402
import trio  # noqa: E402

from scripts.bench.machine_load import each_cpu_s, machine_cpu_s, used_since_s  # noqa: E402
from scripts.bench.requirements import require_lab  # noqa: E402
from tests.e2e.lab_cluster import LabCluster  # noqa: E402
from tests.lab.lab import Lab  # noqa: E402
from tests.support.cluster import PROGRAM, Cluster, Node  # noqa: E402
from tests.support.leaders import followers, leader, wait_all_voting  # noqa: E402
from tests.support.ledger import Writers  # noqa: E402
from tests.support.metrics import longest_steps, metric  # noqa: E402
from tests.support.released import released_program  # noqa: E402

_MIB = 1024 * 1024


class Cost(msgspec.Struct, frozen=True, kw_only=True):
    """The resources that one daemon used in one phase."""

    phase: str
    node: str
    leads: bool
    cpu_percent: float
    rss_mib: float
    pss_mib: float
    uss_mib: float
    longest_step: str
    steps_over_20_ms: int


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the --json file. `others_cores`: how many cores other processes kept busy, by phase."""

    costs: list[Cost]
    others_cores: dict[str, float]
    writes_per_s: float
    replicas: int


class Meter:
    """Measures each daemon's CPU from the construction of this object to the call of `costs`."""

    def __init__(self, cluster: Cluster, phase: str) -> None:
        self._cluster = cluster
        self._phase = phase
        self._began_s = time.monotonic()
        self._cpu_s = each_cpu_s(node.pid for node in cluster.nodes)
        self._machine_s = machine_cpu_s()

    def costs(self) -> tuple[list[Cost], float]:
        """The cost of each daemon, and how many cores other processes kept busy meanwhile."""
        passed_s, machine_s = time.monotonic() - self._began_s, machine_cpu_s() - self._machine_s
        used_s = {pid: used_since_s({pid: before_s}) for pid, before_s in self._cpu_s.items()}
        chief = leader(self._cluster)
        costs = [
            self._cost(node, leads=node is chief, cpu_percent=100 * used_s[node.pid] / passed_s)
            for node in self._cluster.nodes
        ]
        return costs, max(0.0, machine_s - sum(used_s.values())) / passed_s

    def _cost(self, node: Node, *, leads: bool, cpu_percent: float) -> Cost:
        memory = psutil.Process(node.pid).memory_full_info()
        slow_steps = 'hivemind_loop_slow_steps_total{over_s="0.02"}'
        return Cost(
            phase=self._phase,
            node=node.name,
            leads=leads,
            cpu_percent=cpu_percent,
            rss_mib=memory.rss / _MIB,
            pss_mib=memory.pss / _MIB,
            uss_mib=memory.uss / _MIB,
            longest_step=longest_steps(self._cluster, node.number),
            steps_over_20_ms=int(metric(self._cluster, node.number, slow_steps)),
        )


async def _write(cluster: Cluster, seconds: float) -> float:
    """Runs the write load at one follower, and returns the acknowledged writes per second."""
    writers = Writers(cluster, "load")
    async with writers.running(followers(cluster)[-1].number):
        await trio.sleep(seconds)
    assert not writers.ledger.violations, writers.ledger.violations
    return writers.ledger.writes / seconds


@contextmanager
def run_cluster(settings: argparse.Namespace, folder: Path, program: Sequence[str]) -> Iterator[Cluster]:
    """Start three daemons of `program` and their replicas. Raises the errors of a `Cluster` that cannot start."""
    common: dict[str, Any] = {"data_dir": folder, "options": ["--preset", settings.preset]}
    common["program"] = ["nice", "-n", str(settings.nice), *program]
    with ExitStack() as stack:
        cluster: Cluster
        if settings.runtime == "docker":
            cluster = stack.enter_context(LabCluster(stack.enter_context(Lab(3)), **common))
            spec = {"image": "busybox:local", "command": ["sleep", "86400"]}
        else:
            cluster = stack.enter_context(Cluster(nodes=3, executed=True, **common))
            spec = {"image": "hivemind/whoami"}
        wait_all_voting(cluster)
        if settings.replicas:
            with cluster.client(1) as client:
                body = {"name": "idle", "replicas": settings.replicas, **spec}
                client.post("/api/deploy", json=body).raise_for_status()
        yield cluster


def measure(settings: argparse.Namespace, folder: Path) -> Report:
    """Raises as `run_cluster`."""
    costs: list[Cost] = []
    others_cores: dict[str, float] = {}

    def note(meter: Meter, phase: str) -> None:
        of_daemons, others_cores[phase] = meter.costs()
        costs.extend(of_daemons)

    with run_cluster(settings, folder / "cluster", PROGRAM) as cluster:
        with ExitStack() as stack:
            clusters = {"idle": cluster}
            if settings.before:
                program = released_program(folder / "release", settings.before)
                clusters["before"] = stack.enter_context(run_cluster(settings, folder / "before", program))
            time.sleep(settings.warm_up)
            meters = {phase: Meter(each, phase) for phase, each in clusters.items()}
            time.sleep(settings.idle)
            for phase, meter in meters.items():
                note(meter, phase)
        writes_per_s = 0.0
        if settings.load:
            meter = Meter(cluster, "load")
            writes_per_s = trio.run(_write, cluster, settings.load)
            note(meter, "load")
    return Report(costs=costs, others_cores=others_cores, writes_per_s=writes_per_s, replicas=settings.replicas)


def _average(report: Report, phase: str) -> tuple[float, float]:
    """Return the mean CPU in percent and the mean private memory in MiB of the daemons in `phase`."""
    costs = [cost for cost in report.costs if cost.phase == phase]
    return fmean(cost.cpu_percent for cost in costs), fmean(cost.uss_mib for cost in costs)


def table(report: Report) -> str:
    """Formats the report as text."""
    lines = ["phase  node             leads  cpu %   rss   pss   uss MiB  over 20 ms  longest step"]
    lines += [
        f"{cost.phase:6} {cost.node:16} {'yes' if cost.leads else '':5} {cost.cpu_percent:6.2f}"
        f" {cost.rss_mib:5.0f} {cost.pss_mib:5.0f} {cost.uss_mib:5.0f}"
        f" {cost.steps_over_20_ms:15}  {cost.longest_step}"
        for cost in report.costs
    ]
    lines += [f"{phase}: others kept {cores:.2f} cores busy" for phase, cores in report.others_cores.items()]
    if report.writes_per_s:
        lines.append(f"load: {report.writes_per_s:.0f} writes a second, from six clients at one follower")
    cpu, memory = _average(report, "idle")
    lines.append(f"an idle daemon: {cpu:.2f} % of a core, {memory:.0f} MiB")
    if "before" in report.others_cores:
        old_cpu, old_memory = _average(report, "before")
        lines.append(f"before: {old_cpu:.2f} % of a core, {old_memory:.0f} MiB")
        lines.append(f"now / before: {cpu / old_cpu:.2f} of the CPU, {memory / old_memory:.2f} of the memory")
    return "\n".join(lines)


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--idle", type=float, default=60.0, metavar="S", help="default: 60")
    parser.add_argument("--load", type=float, default=20.0, metavar="S", help="0: none; default: 20")
    parser.add_argument("--runtime", default="process", choices=["process", "docker"])
    parser.add_argument("--before", metavar="COMMIT", help="run three idle daemons of this commit at the same time")
    parser.add_argument(
        "--warm-up", type=float, default=10.0, metavar="S", help="pause before the first phase; default: 10"
    )
    parser.add_argument("--preset", default="lan", choices=["lan", "local", "wan"])
    parser.add_argument("--replicas", type=int, default=0, help="number of running containers; default: none")
    parser.add_argument(
        "--nice",
        type=int,
        default=0,
        help="niceness of the daemons; with -15, other processes hardly delay their steps",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the figures to FILE ('-': stdout)")
    return parser.parse_args(arguments)


def _interrupt(number: int, frame: FrameType | None) -> None:
    """Turns signals into an exception, so that the cluster is cleaned up."""
    raise KeyboardInterrupt


def main(arguments: Sequence[str]) -> int:
    settings = parse(arguments)
    if settings.runtime == "docker":
        require_lab()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, _interrupt)
    with tempfile.TemporaryDirectory(prefix="hivemind-idle-") as folder:
        report = measure(settings, Path(folder))
    encoded = msgspec.json.format(msgspec.json.encode(report))
    if settings.json == Path("-"):
        print(encoded.decode())
        return 0
    if settings.json is not None:
        settings.json.write_bytes(encoded)
    print(table(report))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
