"""A run that leaves a process behind fails, and kills that process but no other."""

import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CONFTEST = """
from tests.support import leaked_processes
leaked_processes.EXIT_TIMEOUT_S = 0
def pytest_configure(config):
    config.pluginmanager.register(leaked_processes.LeakedProcesses())
"""
TESTS = """
import subprocess
from tests.support.reaper import reap_after_exit

def test_tidy():
    reap_after_exit(["true"])()
    subprocess.run(["true"])

def test_leaking():
    subprocess.run(["/bin/sh", "-c", "/bin/sleep 300 >/dev/null 2>&1 & echo $! >pid"], env={}, start_new_session=True)
"""


def run_tests(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    (folder / "conftest.py").write_text(CONFTEST)
    (folder / "test_sample.py").write_text(TESTS)
    variables = {"PATH": os.environ["PATH"], "PYTHONPATH": str(Path(__file__).parents[2])}
    variables["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    command = [sys.executable, "-m", "pytest", "-p", "xdist.plugin", *arguments]
    return subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True)


def has_exited(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.parametrize("workers", ["0", "1"])
def test_a_detached_process_is_killed_and_fails_the_run(tmp_path: Path, workers: str) -> None:
    done = run_tests(tmp_path, "-n", workers)
    pid = int((tmp_path / "pid").read_text())
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout + done.stderr
    (leak,) = (line for line in done.stdout.splitlines() if ": pid " in line)
    assert leak.endswith(f"test_sample.py::test_leaking: pid {pid}: /bin/sleep 300")
    wait_until(lambda: has_exited(pid), 30, "the end of the leaked process")


def test_helpers_and_processes_of_other_runs_are_left_alone(tmp_path: Path) -> None:
    with subprocess.Popen(["cat"], cwd=tmp_path, stdin=subprocess.PIPE) as other:
        done = run_tests(tmp_path, "-k", "test_tidy")
        assert other.poll() is None
    assert done.returncode == pytest.ExitCode.OK, done.stdout + done.stderr
