"""Every odd value is refused, or harms only its own object. See sweep.py for what counts as a fault."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.lab.lab import Lab
from tests.sweep.sealed_host import PROJECT, sealed_host

pytestmark = [pytest.mark.lab, pytest.mark.haproxy]

SECONDS = float(os.environ.get("HIVEMIND_SWEEP_SECONDS", "3600"))
SEED = os.environ.get("HIVEMIND_SWEEP_SEED", "1")
ONLY = os.environ.get("HIVEMIND_SWEEP_ONLY", "")
ONE_ROUND = ("--seed", "0", "--rounds", "1", "--visits", "10", "--only", ONLY)
_ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "LANG": "C.UTF-8",
}


def sweep(tmp_path: Path, *options: str) -> str:
    """Runs the sweep on a sealed host, prints its output as it comes, and returns its summary."""
    with sealed_host() as host:
        logs = host.folder / "log"
        program = ["env", "-C", str(PROJECT), sys.executable, "-u", "-m", "tests.sweep.sweep"]
        argv = host.argv([*program, "--address", host.address, "--logs", str(logs), *options])
        lines = []
        with subprocess.Popen(
            argv, env=_ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as run:
            try:
                for line in run.stdout:
                    print(line, end="", flush=True)
                    lines.append(line)
            except BaseException:
                host.kill_host()
                raise
        for log in logs.glob("hivemind.log"):
            (tmp_path / log.name).write_bytes(log.read_bytes())
    assert run.returncode == 0, f"the sweep has found what is printed above; the daemon's log is in {tmp_path}"
    return next(line for line in lines if line.startswith("seed ")).strip()


@pytest.mark.timeout(2400)
def test_one_round_of_odd_values_causes_no_fault(tmp_path: Path, figure: Callable[[str], None]) -> None:
    figure(sweep(tmp_path, *ONE_ROUND))


@pytest.mark.soak
@pytest.mark.timeout(2400)
def test_a_valid_request_for_every_write_and_some_rounds_of_odd_values_cause_no_fault(
    tmp_path: Path, figure: Callable[[str], None]
) -> None:
    """In CI, tests/api/test_valid_requests.py sends a valid request to every route."""
    figure(sweep(tmp_path, "--check-recipes", *ONE_ROUND))


@pytest.mark.soak
@pytest.mark.timeout(SECONDS + 1800)
def test_a_long_run_of_odd_values_causes_no_fault(tmp_path: Path, figure: Callable[[str], None]) -> None:
    figure(sweep(tmp_path, "--seed", SEED, "--seconds", str(SECONDS), "--only", ONLY))


def test_an_ordinary_lab_host_does_not_count_as_sealed() -> None:
    check = "import pathlib, tests.sweep.sealed_host as s; print(s.list_escape_routes(pathlib.Path()))"
    with Lab(1, engines=False) as lab:
        found = lab.host(1).exec("env", "-C", str(PROJECT), sys.executable, "-c", check)
    for way in ("the link eth0", "the route to default", "the writable mount"):
        assert way in found
