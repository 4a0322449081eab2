"""Tests that machines with the same settings bootstrap exactly one cluster, in any start order and despite faults."""

import random
import secrets
import signal
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import httpx2
import pytest

from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.lab.process import HostProcess
from tests.support.cluster import API_PORT, PROGRAM
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]
PASSWORD = "correct-horse-1"
NAMES = ("c", "a", "b")
"""In another order than the addresses."""


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    with Lab(3, engines=False) as lab:
        names = tmp_path_factory.mktemp("names") / "hosts"
        names.write_text("".join(f"{host.address} {name}.site\n" for host, name in zip(lab.hosts, NAMES, strict=True)))
        for host in lab.hosts:
            host.exec("mount", "--bind", str(names), "/etc/hosts")
        yield lab


class Machines:
    """The daemons of one round, each with its own data and the same settings."""

    def __init__(self, lab: Lab, folder: Path, *, by_name: bool) -> None:
        seeds = [f"{name}.site" for name in NAMES] if by_name else [host.address for host in lab.hosts]
        self._file = folder / "config.yaml"
        self._file.write_text(
            f"join: [{', '.join(seeds)}]\ncluster_secret: {secrets.token_hex(32)}\n"
            f"admin_password: {PASSWORD}\nruntime: process\nrate_limit: off\n"
        )
        self._folder = folder
        self._running: dict[str, HostProcess] = {}

    def start(self, host: Host) -> None:
        data_dir = str(self._folder / host.name)
        argv = [*PROGRAM, "daemon", "--config", str(self._file), "--data-dir", data_dir, "--name", host.name]
        self._running[host.name] = host.popen(argv, log=self._folder / f"{host.name}.log")

    def kill(self, host: Host) -> None:
        self._running[host.name].signal(signal.SIGKILL)
        self._running[host.name].wait(10)


def list_cluster_ids(lab: Lab) -> set[str]:
    """The ids of the clusters that the machines belong to. Fails an assertion until each has three ready nodes."""
    found = set()
    for host in lab.hosts:
        url = f"http://{host.address}:{API_PORT}/api/cluster"
        answer = httpx2.get(url, auth=("admin", PASSWORD), trust_env=False)
        assert answer.status_code == 200, answer.text
        cluster = answer.json()["data"]
        found.add(cluster["id"])
        assert len(found) > 1 or cluster["ready_nodes"] == 3
    return found


@pytest.mark.parametrize("by_name", [False, True], ids=["addresses", "names"])
@pytest.mark.parametrize("mishap", ["none", "late", "killed", "two killed", "unplugged"])
def test_machines_with_the_same_settings_form_one_cluster(lab: Lab, tmp_path: Path, mishap: str, by_name: bool) -> None:
    rng = random.Random(f"{mishap} {by_name}")
    machines = Machines(lab, tmp_path, by_name=by_name)
    one, two, _ = rng.sample(lab.hosts, 3)
    steps: list[tuple[float, Callable[[], None]]] = []
    for host in lab.hosts:
        start_s = rng.uniform(4, 8) if mishap == "late" and host is one else rng.uniform(0, 0.3)
        steps.append((start_s, partial(machines.start, host)))
        if host in {"killed": (one,), "two killed": (one, two)}.get(mishap, ()):
            killed_s = start_s + rng.uniform(0.8, 6)
            steps += [(killed_s, partial(machines.kill, host)), (killed_s + 0.5, partial(machines.start, host))]
    if mishap == "unplugged":
        steps += [(0, one.cut), (rng.uniform(2, 8), one.heal)]
    begin_s = time.monotonic()
    for at_s, step in sorted(steps, key=lambda each: each[0]):
        time.sleep(max(0, begin_s + at_s - time.monotonic()))
        step()
    try:
        found: set[str] = set()

        def agreed() -> bool:
            found.update(list_cluster_ids(lab))
            return True

        wait_until(agreed, 120, "three ready nodes", poll_s=0.5, errors=(httpx2.TransportError, AssertionError))
        assert len(found) == 1
    finally:
        for host in lab.hosts:
            machines.kill(host)
