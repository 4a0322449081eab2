"""Compares the CPU of `hivemind ps` and other short commands with that of `docker ps`.

    .venv/bin/python -m scripts.bench.commands --docker-host unix:///var/run/docker.sock

The commands take turns. `hivemind` asks one daemon on loopback that has three replicas, and `docker` asks its engine
over the socket, so neither uses TLS. Other rows:
  ps, logged in   after `hivemind login`, with TLS and the pinned CA
  python          a program that does as much as pip's launcher: it imports `re`
  python, click   one that imports the library of the command line

With `--before COMMIT`, each of Hivemind's commands also runs from that commit, and a second table compares the two.

A ratio is the median of those within each round. The CPU is that of the command, in the kernel and outside of it.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from scripts.bench.requirements import require_engine, require_programs
from tests.support.cluster import Cluster
from tests.support.released import unpack_release
from tests.support.waiting import wait_until

_ROOT = Path(__file__).resolve().parents[2]
_PEER = "docker ps"
_BEFORE = " (before)"
_REPLICAS = 3
_OTHER_COMMANDS = ("node ls", "app ls", "logs web", "stack ls", "volume ls", "status", "--help", "daemon --help")


class Command(NamedTuple):
    argv: Sequence[str]
    environment: Mapping[str, str]


class Cost(NamedTuple):
    cpu_s: float
    elapsed_s: float


def measure(command: Command) -> Cost:
    """Run a command. Raises CalledProcessError."""
    began_s = time.perf_counter()
    with subprocess.Popen(command.argv, env=command.environment, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command.argv)
    return Cost(usage.ru_utime + usage.ru_stime, time.perf_counter() - began_s)


def prepare_commands(cluster: Cluster, folder: Path, docker_host: str) -> dict[str, Command]:
    """Deploy an app and log in. Returns the commands by row."""
    hivemind, url = str(Path(sys.executable).with_name("hivemind")), cluster.node(1).url
    login = {"username": "admin", "password": cluster.admin_password}
    with cluster.client(1) as client:
        token = client.post("/api/auth/login", json=login).json()["data"]["token"]
        spec = {"name": "web", "image": "hivemind/whoami", "replicas": _REPLICAS}
        client.post("/api/deploy", json=spec).raise_for_status()

        def count_running() -> int:
            return len(client.get("/api/containers?status=running").json()["data"]["containers"])

        wait_until(lambda: count_running() == _REPLICAS, 60, "the replicas")
    # Not this process's environment: with PYTHONDONTWRITEBYTECODE, each command would compile all its modules.
    bare = {"PATH": os.environ["PATH"], "HOME": str(folder), "PYTHONPATH": str(_ROOT)}
    plain = {**bare, "HIVEMIND_SERVER": url, "HIVEMIND_TOKEN": token}
    logged_in = {**bare, "HOME": tempfile.mkdtemp(dir=folder)}
    subprocess.run(
        [hivemind, "login", "--server", url, "--username", "admin", "--password-stdin"],
        env=logged_in,
        input=cluster.admin_password.encode(),
        capture_output=True,
        check=True,
    )
    return {
        _PEER: Command(["docker", "--host", docker_host, "ps"], bare),
        "ps": Command([hivemind, "ps"], plain),
        "ps, logged in": Command([hivemind, "ps"], logged_in),
        **{words: Command([hivemind, *words.split()], plain) for words in _OTHER_COMMANDS},
        "python": Command([sys.executable, "-c", "import re"], bare),
        "python, click": Command([sys.executable, "-c", "import click"], bare),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--docker-host", default=os.environ.get("DOCKER_HOST", "unix:///var/run/docker.sock"))
    parser.add_argument("--before", metavar="COMMIT", help="also run the commands of this commit")
    options = parser.parse_args()
    require_programs("docker")
    require_engine(options.docker_host)
    with tempfile.TemporaryDirectory() as folder, Cluster(nodes=1, data_dir=Path(folder, "cluster")) as cluster:
        commands = prepare_commands(cluster, Path(folder), options.docker_host)
        compared = [row for row, each in commands.items() if options.before and each.argv[0].endswith("hivemind")]
        if compared:
            release = unpack_release(Path(folder, "release"), options.before)
            for row in compared:
                argv, environment = commands[row]
                commands[row + _BEFORE] = Command(argv, {**environment, "PYTHONPATH": str(release)})
        # The first round compiles the modules, and does not count.
        _, *rounds = ({row: measure(commands[row]) for row in sorted(commands)} for _ in range(options.rounds + 1))
    for row in commands:
        cpu_s = median(each[row].cpu_s for each in rounds)
        ratio = median(each[row].cpu_s / each[_PEER].cpu_s for each in rounds)
        print(f"{row:24} {1000 * cpu_s:5.0f} ms of CPU  {ratio:5.2f} times that of {_PEER}")
    for row in compared:
        cpu = median(each[row].cpu_s / each[row + _BEFORE].cpu_s for each in rounds)
        elapsed = median(each[row].elapsed_s / each[row + _BEFORE].elapsed_s for each in rounds)
        print(f"{row:24} now / before: {cpu:.2f} of the CPU, {elapsed:.2f} of the elapsed time")


if __name__ == "__main__":
    main()
