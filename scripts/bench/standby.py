"""Measures the DNS standby: its memory and CPU while it sleeps, and the work of its takeover.

    .venv/bin/python scripts/bench/standby.py [--apps 100] [--idle 30]

Each app has three replicas. The standby is the real process, on loopback.
"""

import argparse
import sys
import tempfile
import time
from pathlib import Path

# Replace this script's directory in the path: its membership.py would hide the package of that name.
sys.path[0] = str(Path(__file__).resolve().parents[2])

import psutil  # noqa: E402
import trio  # noqa: E402

from consensus import commands as c  # noqa: E402
from consensus.model.task import Health, TaskState, TaskStatus  # noqa: E402
from tests.consensus.making import spec  # noqa: E402
from tests.runtime.network.dns.cluster import Cluster  # noqa: E402
from tests.runtime.network.dns.test_standby import Node  # noqa: E402
from tests.support.processes import end_processes_of  # noqa: E402


def make_cluster(apps: int) -> Cluster:
    cluster = Cluster()
    for number in range(apps):
        cluster.accepted(c.DeployApp(spec(f"app{number}", 3)))
        tasks = [task.id for task in cluster.state.list_app_tasks(f"app{number}")]
        status = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address=f"10.244.0.{2 + number % 250}")
        cluster.accepted(c.PlaceTasks([c.Placement(task, "n1") for task in tasks]))
        cluster.accepted(c.ReportTasks(node_id="n1", reports=[c.TaskReport(task, status) for task in tasks]))
    return cluster


def read_cpu_s(process: psutil.Process) -> float:
    """With the scheduler's precision; /proc/PID/stat counts in steps of 10 ms."""
    return int(Path(f"/proc/{process.pid}/schedstat").read_text().split()[0]) / 1e9


async def measure(node: Node, apps: int, idle_s: float) -> None:
    cluster = make_cluster(apps)
    async with node.daemon(cluster.fsm):
        standby = await node.wait_standby(cluster.fsm)
        start_s = read_cpu_s(standby)
        await trio.sleep(idle_s)
        asleep_s, memory = read_cpu_s(standby), standby.memory_full_info()
        ended_s = time.perf_counter()
    if not await node.look_up("app0"):
        raise SystemExit("the standby does not know the name")
    waited_s, takeover_s = time.perf_counter() - ended_s, read_cpu_s(standby) - asleep_s
    print(f"start: {start_s:.2f} s of CPU")
    print(f"asleep: {(asleep_s - start_s) / idle_s:.4%} of a core, {memory.uss >> 20} MiB (RSS {memory.rss >> 20} MiB)")
    print(f"takeover: {takeover_s * 1000:.0f} ms of CPU, first answer after {waited_s * 1000:.0f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--apps", type=int, default=100)
    parser.add_argument("--idle", type=float, default=30, help="seconds")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        try:
            trio.run(measure, Node(Path(folder)), options.apps, options.idle)
        finally:
            end_processes_of(Path(folder))


if __name__ == "__main__":
    main()
