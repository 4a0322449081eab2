"""Compares the time from a deploy's request until its replicas answer, with that of the last release.

    .venv/bin/python -m scripts.bench.time_to_serve [--rounds 9] [--replicas 3]

Each version has one daemon on the process engine, with its default settings, and they take turns. An app with a
published port and no health check is created, and then updated. A time ends when as many new replicas have answered
at that port as the app has. Prints the medians, and the median of the rounds' ratios.
"""

import argparse
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from statistics import median

import httpx2

from tests.support.cluster import Cluster
from tests.support.released import LAST_RELEASE, released_program
from tests.support.waiting import wait_until

_FIRST_PORT = 18400
_TIMEOUT_S = 30.0


def wait_for_new_replicas(url: str, count: int, known: set[str]) -> None:
    """Request `url` on new connections until `count` replicas that are not in `known` have answered. Adds them."""
    wanted = len(known) + count
    # A connection that comes too early may get no answer at all, and its timeout would be measured.
    with httpx2.Client(headers={"Connection": "close"}, timeout=0.5) as client:

        def have_answered() -> bool:
            known.add(client.get(url).raise_for_status().text.splitlines()[0])
            return len(known) >= wanted

        wait_until(have_answered, _TIMEOUT_S, url, errors=(httpx2.TransportError,), poll_s=0.01)


def measure_round(cluster: Cluster, number: int, replicas: int) -> dict[str, float]:
    """Return the seconds that a creation and an update took."""
    name, port = f"web-{number}", _FIRST_PORT + number
    ports = [{"container_port": 80, "host_port": port}]
    spec = {"name": name, "image": "hivemind/whoami", "replicas": replicas, "ports": ports}
    requests = {
        "create": ("POST", "/api/deploy", spec),
        "update": ("PUT", f"/api/apps/{name}", spec | {"env": {"A": "1"}}),
    }
    known: set[str] = set()
    times = {}
    with cluster.client(1, timeout_s=_TIMEOUT_S) as client:
        for work, (method, path, body) in requests.items():
            began_s = time.perf_counter()
            client.request(method, path, json=body).raise_for_status()
            wait_for_new_replicas(f"http://{cluster.node(1).address}:{port}/", replicas, known)
            times[work] = time.perf_counter() - began_s
        client.delete(f"/api/apps/{name}").raise_for_status()
    return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--replicas", type=int, default=3)
    settings = parser.parse_args()
    pairs = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder:
        release = LAST_RELEASE
        program = released_program(Path(folder, "released"), release)
        # The tests' clusters do not watch for late crashes, but users' do.
        with (
            Cluster(nodes=1, data_dir=Path(folder, "new"), options=["--deploy-watch", "10s"], executed=True) as new,
            Cluster(nodes=1, data_dir=Path(folder, "old"), program=program, executed=True) as old,
        ):
            for number in range(settings.rounds):
                now, before = (measure_round(cluster, number, settings.replicas) for cluster in (new, old))
                for work in now:
                    pairs[work].append((now[work], before[work]))
    for work, each in pairs.items():
        now_s, before_s = (median(side) for side in zip(*each, strict=True))
        print(f"{work}: {now_s:.2f} s beside {before_s:.2f} s of {release}: {median(a / b for a, b in each):.2f}")


if __name__ == "__main__":
    main()
