"""Compares `env set` and `stack rollback --to` with `docker compose up -d --wait` for the same change of a variable.

Each time runs from the start of the command until the published port responds with the new value. Compose gets the
later of that and its own exit, which is its promise that the service is healthy. Needs root.
"""

import json
import socket
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from statistics import median

import click

from scripts.bench.adoption import DEFAULT_COMPOSE, run
from scripts.bench.requirements import require_lab
from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

PORTS = {"compose": 8080, "hivemind": 8081}
_SERVE = "trap 'exit 0' TERM; mkdir -p /www; echo $$GREETING >/www/index.html; httpd -p 80 -h /www; sleep 86400 & wait"


def write_project(folder: Path, check_interval: str) -> None:
    web = {
        "image": "busybox:local",
        "pull_policy": "never",
        "restart": "always",
        "command": ["sh", "-c", _SERVE],
        "environment": {"GREETING": "${GREETING:-first}"},
        "ports": [f"{PORTS[folder.name]}:80"],
        "healthcheck": {"test": ["CMD", "wget", "-qO-", "http://127.0.0.1"], "interval": check_interval},
    }
    folder.mkdir()
    (folder / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))


def serves(address: tuple[str, int], value: str) -> bool:
    with suppress(OSError), socket.create_connection(address, timeout=0.25) as connection:
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return connection.makefile("rb").read().endswith(f"\n{value}\n".encode())
    return False


def measure(address: tuple[str, int], value: str, action: Callable[[], object]) -> tuple[float, float]:
    """Return the seconds until `value` is served, and until `action` has ended."""
    with ThreadPoolExecutor(1) as pool:
        began_s = time.perf_counter()

        def visit() -> float:
            wait_until(partial(serves, address, value), 120, f"a response with {value}", poll_s=0.01)
            return time.perf_counter() - began_s

        visitor = pool.submit(visit)
        action()
        ended_s = time.perf_counter() - began_s
        return visitor.result(), ended_s


@click.command()
@click.option("--check-interval", default="1s", show_default=True, help="Of the health check, which both wait for.")
@click.option("--rounds", default=5, show_default=True)
@click.option("--compose", type=click.Path(), envvar="HIVEMIND_TEST_COMPOSE", default=DEFAULT_COMPOSE)
def main(check_interval: str, rounds: int, compose: str) -> None:
    require_lab()
    if not Path(compose).exists():
        raise click.ClickException(f"{compose} is missing; `scripts/test --soak` installs it")
    with tempfile.TemporaryDirectory() as top, Lab(1) as lab, LabCluster(lab, data_dir=Path(top, "cluster")) as cluster:
        host, results = lab.host(1), []
        for name in PORTS:
            write_project(Path(top, name), check_interval)

        def up(value: str) -> float:
            variables = ("env", "DOCKER_HOST=unix:///run/docker.sock", f"GREETING={value}")
            words = (*variables, str(compose), "--project-directory", f"{top}/compose", "up", "-d", "--wait")
            return max(measure((host.address, PORTS["compose"]), value, partial(host.exec, *words)))

        def change(value: str, *words: str) -> float:
            return measure((host.address, PORTS["hivemind"]), value, partial(run, cluster, *words))[0]

        up("first")
        change("first", "stack", "deploy", "site", "--file", f"{top}/hivemind/compose.yaml")
        for number in range(1, rounds + 1):
            value, earlier = f"value-{number}", str(2 * number - 1)
            setting = change(value, "env", "set", "-n", "site", f"GREETING={value}"), up(value)
            rollback = change("first", "stack", "rollback", "site", "--to", earlier), up("first")
            results.append((*setting, *rollback))
            click.echo(f"round {number}: {describe(*results[-1])}")
        click.echo(f"median: {describe(*map(median, zip(*results, strict=True)))}")


def describe(set_s: float, up_s: float, rollback_s: float, up_again_s: float) -> str:
    return (
        f"env set {set_s:.2f} s against {up_s:.2f} s, {set_s / up_s:.2f} times;"
        f" rollback {rollback_s:.2f} s against {up_again_s:.2f} s, {rollback_s / up_again_s:.2f} times"
    )


if __name__ == "__main__":
    main()
