"""Compares HEAD with an earlier commit: dependent requests that are refused, and the latency of the API.

Both run as three daemons at the same time, and get their requests in turn, so that other load affects both alike.
"""

import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

import click
import httpx2

from tests.support.cluster import Cluster
from tests.support.leaders import wait_all_voting
from tests.support.pairs import send_pairs
from tests.support.released import released_program


def compare(name: str, now: Callable[[], object], before: Callable[[], object], rounds: int) -> None:
    """Print the median times of both, and their ratio."""
    times: tuple[list[float], list[float]] = ([], [])
    for _ in range(rounds):
        for work, taken in zip((now, before), times, strict=True):
            # The other cluster must have finished its last request, which shares these cores.
            time.sleep(0.01)
            began_s = time.perf_counter()
            work()
            taken.append(time.perf_counter() - began_s)
    now_s, before_s = map(median, times)
    click.echo(f"{name}: {now_s * 1000:.2f} ms beside {before_s * 1000:.2f} ms, {now_s / before_s:.2f} times")


def send(client: httpx2.Client, method: str, path: str, body: object) -> None:
    client.request(method, f"/api{path}", json=body).raise_for_status()


@click.command()
@click.option("--before", default="0e92af48", show_default=True, help="The commit to compare with.")
@click.option("--rounds", default=500, show_default=True)
def main(before: str, rounds: int) -> None:
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        programs = [released_program(Path(folder, name), commit) for name, commit in (("a", "HEAD"), ("b", before))]
        clients, commands = [], []
        for number, program in enumerate(programs):
            cluster = stack.enter_context(Cluster(data_dir=Path(folder, str(number)), program=program))
            wait_all_voting(cluster)
            clients.append([stack.enter_context(cluster.client(node)) for node in (1, 2, 3)])
            app = {"name": "web", "image": "busybox:local", "resolve_image": False, "replicas": 0}
            send(clients[-1][0], "POST", "/deploy", app)
            login = {"username": "admin", "password": cluster.admin_password}
            token = clients[-1][0].post("/api/auth/login", json=login).json()["data"]["token"]
            commands.append([*program, "--server", cluster.node(1).url, "--token", token, "ps"])
        for place, node in (("the leader", 0), ("a follower", 1)):
            for request in (("POST", "/scale", {"name": "web", "replicas": 0}), ("GET", "/apps/web", None)):
                now, earlier = (partial(send, each[node], *request) for each in clients)
                compare(f"{request[0]} {request[1]} at {place}", now, earlier, rounds)
        now, earlier = (partial(subprocess.run, words, check=True, capture_output=True) for words in commands)
        compare("hivemind ps", now, earlier, rounds // 20)
        for name, each in zip(("HEAD", before), clients, strict=True):
            pairs, wrong = send_pairs(each, 300)
            click.echo(f"{name}: {len(wrong)} of {pairs} dependent requests were refused")


if __name__ == "__main__":
    main()
