"""Compares how many lines per second `hivemind container logs -f` and `docker logs -f` deliver.

    .venv/bin/python scripts/bench/logs.py [--rounds 5] [--seconds 5]

Requires root and the packages for tests/lab. A container writes numbered lines as fast as possible. Its log is followed
in turn by the docker command, by Hivemind through the container's own node, and by Hivemind through another node. The
reported ratio is the median of the rounds' ratios. Missing numbers count as skipped, unless a notice in the log reports
them.
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

# Replace this script's directory in the path: its membership.py would hide the package of that name.
sys.path[0] = str(Path(__file__).resolve().parents[2])

from msgspec import Struct  # noqa: E402

from scripts.bench.hivemind_nodes import HivemindNodes  # noqa: E402
from scripts.bench.requirements import require_lab  # noqa: E402
from tests.lab.lab import Lab  # noqa: E402
from tests.support.cluster import API_PORT, clean_environment  # noqa: E402
from tests.support.images import BUSYBOX_IMAGE  # noqa: E402
from tests.support.waiting import wait_until  # noqa: E402

_APP = "writer"
_COMMAND = ["sh", "-c", "trap 'exit 0' TERM; seq 1000000000 1999999999 & wait"]
_NOTICE = re.compile(rb"\[hivemind: .* missing here")
_START_TIMEOUT_S = 60.0
_BEGIN_TIMEOUT_S = 20.0


class Follower(Struct, frozen=True):
    """A command that follows the log."""

    name: str
    argv: Sequence[str]
    environment: Mapping[str, str]


class Figures(Struct, frozen=True):
    """`missing` lines were reported by a notice in the log, `skipped` lines were not."""

    lines_per_s: float
    missing: int
    skipped: int


def follow(follower: Follower, seconds: float) -> Figures:
    """Measures for `seconds`, beginning with the first line."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        log = Path(folder, "log")
        with log.open("wb") as output:
            process = subprocess.Popen(follower.argv, env=follower.environment, stdout=output, stderr=output)
            try:
                wait_until(lambda: log.stat().st_size, _BEGIN_TIMEOUT_S, f"a line from {follower.name}", poll_s=0.01)
                began_s, before = time.monotonic(), log.stat().st_size
                time.sleep(seconds)
                took_s, after = time.monotonic() - began_s, log.stat().st_size
            finally:
                process.terminate()
                process.wait()
        written = log.read_bytes()
    missing, skipped = _gaps(written)
    return Figures(written.count(b"\n", before, after) / took_s, missing, skipped)


def _gaps(written: bytes) -> tuple[int, int]:
    """The numbers of missing and of skipped lines.

    With --tail, the engine may send the first line twice.
    """
    missing = skipped = 0
    last, noticed = None, False
    for line in written.split(b"\n")[:-1]:
        if line.isdigit():
            number = int(line)
            gap = 0 if last is None else max(0, number - last - 1)
            if noticed:
                missing += gap
            else:
                skipped += gap
            last, noticed = number, False
        elif _NOTICE.match(line):
            noticed = True
    return missing, skipped


def measure(lab: Lab, nodes: HivemindNodes, settings: argparse.Namespace) -> dict[str, list[Figures]]:
    client = nodes.client(lab.host(1))
    client.call("POST", "/api/deploy", {"name": _APP, "image": BUSYBOX_IMAGE, "command": _COMMAND})

    def running() -> list[dict[str, str]]:
        found: list[dict[str, str]] = client.call("GET", f"/api/containers?app={_APP}&status=running")["containers"]
        return found

    container = wait_until(running, _START_TIMEOUT_S, "the container that writes")[0]
    own = next(host for host in lab.hosts if host.name == container["node_id"])
    other = next(host for host in lab.hosts if host is not own)
    engine_id = own.docker("ps", "-q", "--no-trunc").split()[0]
    program = str(Path(sys.executable).with_name("hivemind"))
    argv = [program, "container", "logs", container["id"], "--follow", "--tail", "1"]
    environment = {**clean_environment(), **nodes.login}
    followers = [
        Follower("docker", ["docker", "-H", own.docker_host, "logs", "-f", "--tail", "1", engine_id], os.environ)
    ]
    for name, host in (("own node", own), ("other node", other)):
        server = {"HIVEMIND_SERVER": f"http://{host.address}:{API_PORT}"}
        followers.append(Follower(name, argv, {**environment, **server}))
    figures: dict[str, list[Figures]] = {follower.name: [] for follower in followers}
    for number in range(settings.rounds):
        for follower in followers:
            found = follow(follower, settings.seconds)
            figures[follower.name].append(found)
            print(
                f"round {number} {follower.name:10} {found.lines_per_s:9,.0f} lines/s"
                f"  missing {found.missing:,}, skipped {found.skipped:,}",
                file=sys.stderr,
                flush=True,
            )
    return figures


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of each measurement; default: 5")
    settings = parser.parse_args(arguments)
    require_lab()
    with Lab(2) as lab:
        nodes = HivemindNodes(lab)
        nodes.start()
        figures = measure(lab, nodes, settings)
        nodes.stop()
    docker = figures["docker"]
    for name, found in figures.items():
        rate = statistics.median(one.lines_per_s for one in found)
        ratio = statistics.median(one.lines_per_s / other.lines_per_s for one, other in zip(found, docker, strict=True))
        skipped = sum(one.skipped for one in found)
        print(f"{name:10} {rate:9,.0f} lines/s  {ratio:5.2f} of docker's  {skipped:,} skipped without a notice")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
