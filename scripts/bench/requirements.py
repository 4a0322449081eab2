"""Ends a benchmark that lacks a peer or a right, with one line that says how to get it."""

import os
import shutil
import sys

from tests.lab.lab import why_no_lab
from tests.support.engine_api import EngineApi

PACKAGES = {
    "chromium": "chromium",
    "debootstrap": "debootstrap",
    "dnsmasq": "dnsmasq-base",
    "docker": "docker.io",
    "docker-registry": "docker-registry",
    "etcd": "etcd-server",
    "haproxy": "haproxy",
    "nginx": "nginx",
    "ip": "iproute2",
    "iperf3": "iperf3",
    "mkfs.btrfs": "btrfs-progs",
    "patroni": "patroni python3-etcd",
    "pgbench": "postgresql",
    "restic": "restic",
    "serf": "serf",
    "strace": "strace",
    "time": "time",
    "wrk": "wrk",
}
"""Debian's package of each program."""


def require_programs(*programs: str) -> None:
    """Raises SystemExit unless all are on the PATH."""
    if missing := [each for each in programs if shutil.which(each) is None]:
        packages = " ".join(PACKAGES[each] for each in missing)
        sys.exit(f"this benchmark needs {' and '.join(missing)}; on Debian: apt-get install {packages}")


def require_root() -> None:
    """Raises SystemExit for other users."""
    if os.geteuid() != 0:
        sys.exit("this benchmark needs root: run it with sudo")


def require_engine(docker_host: str) -> None:
    """Raises SystemExit unless a Docker engine answers at the address."""
    if not EngineApi(docker_host).answers():
        sys.exit(f"this benchmark needs a Docker engine at {docker_host}: start one, or name another by --docker-host")


def require_lab(*problems: str | None, otherwise: str = "") -> None:
    """Raises SystemExit unless Docker hosts can run on this machine, and none of `problems` is given."""
    if problem := why_no_lab() or next(filter(None, problems), None):
        remedy = "as root, `./scripts/test --full --collect-only` installs what Docker hosts need"
        sys.exit("; ".join(filter(None, (problem, remedy, otherwise))))
