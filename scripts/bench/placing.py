"""Measures placement end to end: until tasks are placed, committed, and known to all of three daemons.

    .venv/bin/python -m scripts.bench.placing [--tasks 10000] [--apps 20] [--profile FOLDER]

The daemons are processes on this machine with an engine in memory (tests/support/light_daemon.py). Their agents start
and report tasks meanwhile, as in a real cluster. The time ends when the last daemon's State has a node for every task.
Also prints the longest step of each daemon's event loop.
"""

import argparse
import os
import sys
import tempfile
import time
from pathlib import Path

from tests.support.cluster import Cluster
from tests.support.leaders import leader, wait_all_voting
from tests.support.metrics import longest_steps
from tests.support.waiting import wait_until

PROGRAM = (sys.executable, "-m", "tests.support.light_daemon")
TIMEOUT_S = 120.0


def measure(tasks: int, apps: int, folder: Path) -> None:
    os.environ["PLACED_FILE"] = str(folder / "{node}.placed")
    os.environ["PLACED_TASKS"] = str(tasks)
    with Cluster(data_dir=folder, program=PROGRAM, executed=True) as cluster:
        wait_all_voting(cluster)
        chief = leader(cluster)
        entry = next(node.number for node in cluster.nodes if node is not chief)
        began_s = time.time()
        with cluster.client(entry, timeout_s=TIMEOUT_S) as client:
            for number in range(apps):
                body = {"name": f"app-{number}", "image": "none", "replicas": tasks // apps}
                answer = client.post("/api/deploy", json=body)
                assert answer.status_code == 201, answer.text
        deployed_s = time.time() - began_s
        files = [folder / f"{node.name}.placed" for node in cluster.nodes]
        wait_until(lambda: all(file.exists() for file in files), TIMEOUT_S, "all tasks in all States", poll_s=0.05)
        took_s = max(float(file.read_text()) for file in files) - began_s
        print(
            f"{tasks} tasks of {apps} apps: answered after {deployed_s:.2f} s, in all States after {took_s:.2f} s:"
            f" {tasks / took_s:,.0f}/s",
            flush=True,
        )
        for node in cluster.nodes:
            role = "leader" if node is chief else "follower"
            print(f"  {node.name} ({role}): longest step {longest_steps(cluster, node.number)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--apps", type=int, default=20)
    parser.add_argument("--profile", type=Path, help="the folder for the daemons' profiles")
    settings = parser.parse_args()
    if settings.profile is not None:
        os.environ["PROFILE_FILE"] = str(settings.profile / "{pid}.prof")
    with tempfile.TemporaryDirectory() as folder:
        measure(settings.tasks, settings.apps, Path(folder))


if __name__ == "__main__":
    main()
