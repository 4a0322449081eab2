"""Compares the outage of `stack deploy --adopt` with `docker compose down` and `up --wait` of the same project.

The project has a web server and a store, both with health checks. The store has the files, and keeps rewriting a few of
them. A visitor asks the published port every 10 ms, and the outage is the longest time without a response. Needs root.
"""

import json
import os
import socket
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from statistics import median

import click

from runtime.volumes.copying.tree_copy import QUIET_S
from scripts.bench.requirements import require_lab
from tests.e2e.lab_cluster import LabCluster
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

PORT = 8080
DEFAULT_COMPOSE = Path(__file__).parents[2] / ".venv-compose/bin/docker-compose"
_SERVE = "trap 'exit 0' TERM; mkdir -p /www; echo ok >/www/index.html; httpd -p 80 -h /www;"
_WRITE = "while :; do head -c 1000000 /dev/urandom >/data/changing-$$((n = (n + 1) % 10)); sleep 0.2 & wait; done"


def write_project(folder: Path, check_interval: str, *, is_folder: bool) -> None:
    check = {"test": ["CMD", "wget", "-qO-", "http://127.0.0.1"], "interval": check_interval}
    common = {"image": "busybox:local", "pull_policy": "never", "restart": "always", "healthcheck": check}
    web = {"command": ["sh", "-c", f"{_SERVE} sleep 86400 & wait"], "ports": [f"{PORT}:80"]}
    store = {"command": ["sh", "-c", f"{_SERVE} {_WRITE}"], "volumes": ["./data:/data" if is_folder else "data:/data"]}
    services = {
        "web": common | web | {"depends_on": {"store": {"condition": "service_healthy"}}},
        "store": common | store,
    }
    folder.mkdir()
    (folder / "compose.yaml").write_text(
        json.dumps({"services": services, "volumes": {} if is_folder else {"data": {}}})
    )


def fill(host: Host, container: str, size_mb: int, files: int) -> None:
    """Give the store its files, and wait until they count as unchanged."""
    source = host.docker("inspect", "-f", "{{(index .Mounts 0).Source}}", container).strip()
    top, block = Path(f"/proc/{host.init_pid()}/root{source}"), os.urandom(size_mb * 10**6 // files)
    for number in range(files):
        (folder := top / str(number // 100)).mkdir(exist_ok=True)
        (folder / str(number)).write_bytes(block)
    os.sync()
    time.sleep(QUIET_S)


def is_served(address: str) -> bool:
    with suppress(OSError), socket.create_connection((address, PORT), timeout=0.25) as connection:
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return b" 200 " in connection.recv(100)
    return False


def measure_outage(address: str, action: Callable[[], object]) -> tuple[float, float]:
    """Return the longest time without a response during `action`, and its duration."""
    is_done = threading.Event()

    def visit() -> float:
        longest_s, served_at_s = 0.0, time.perf_counter()
        while time.perf_counter() - served_at_s < 600:
            was_done = is_done.is_set()
            if is_served(address):
                longest_s, served_at_s = max(longest_s, time.perf_counter() - served_at_s), time.perf_counter()
                if was_done:
                    return longest_s
            time.sleep(0.01)
        raise click.ClickException("the site has not returned")

    wait_until(partial(is_served, address), 60, "the site")
    with ThreadPoolExecutor(1) as pool:
        visitor, began_s = pool.submit(visit), time.perf_counter()
        try:
            action()
        finally:
            is_done.set()
        duration_s = time.perf_counter() - began_s
        return visitor.result(), duration_s


def run(cluster: LabCluster, *arguments: str) -> None:
    if (done := cluster.cli(1, *arguments, timeout_s=3600)).returncode:
        raise click.ClickException(done.stderr)


@click.command()
@click.option("--size-mb", default=2000, show_default=True)
@click.option("--files", default=2000, show_default=True)
@click.option("--folder", "is_folder", is_flag=True, help="Keep the files in a project folder instead of a volume.")
@click.option(
    "--check-interval", default="1s", show_default=True, help="Of the health checks, which compose waits for."
)
@click.option("--rounds", default=3, show_default=True)
@click.option("--compose", type=click.Path(), envvar="HIVEMIND_TEST_COMPOSE", default=DEFAULT_COMPOSE)
def main(size_mb: int, files: int, is_folder: bool, check_interval: str, rounds: int, compose: str) -> None:
    require_lab()
    if not Path(compose).exists():
        raise click.ClickException(f"{compose} is missing; `scripts/test --soak` installs it")
    with tempfile.TemporaryDirectory() as top, Lab(1) as lab, LabCluster(lab, data_dir=Path(top, "cluster")) as cluster:
        host, folder, results = lab.host(1), Path(top, "site"), []
        write_project(folder, check_interval, is_folder=is_folder)
        docker_compose = partial(
            host.exec, "env", "DOCKER_HOST=unix:///run/docker.sock", str(compose), "--project-directory", str(folder)
        )
        adopt = partial(run, cluster, "stack", "deploy", "--adopt", "--file", str(folder / "compose.yaml"))
        docker_compose("up", "--wait")
        fill(host, "site-store-1", size_mb, files)
        for number in range(1, rounds + 1):
            restart = measure_outage(host.address, lambda: (docker_compose("down"), docker_compose("up", "--wait")))
            adoption = measure_outage(host.address, adopt)
            results.append((*restart, *adoption))
            click.echo(f"round {number}: {describe(*results[-1])}")
            run(cluster, "stack", "rm", "site", "--volumes")
            cluster.wait_no_containers("site/store")
            cluster.wait_no_containers("site/web")
            docker_compose("up", "--wait")
        click.echo(f"median, {size_mb} MB in {files} files: {describe(*map(median, zip(*results, strict=True)))}")


def describe(restart_outage_s: float, restart_s: float, outage_s: float, adoption_s: float) -> str:
    return (
        f"down and up --wait take {restart_s:.2f} s, with an outage of {restart_outage_s:.2f} s; the adoption takes"
        f" {adoption_s:.1f} s, with an outage of {outage_s:.2f} s: {outage_s / restart_s:.2f} times compose's"
        f" duration, {outage_s / restart_outage_s:.2f} times its outage"
    )


if __name__ == "__main__":
    main()
