"""Runs programs on this machine, and inspects and signals its processes."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path


class LabError(RuntimeError):
    """An operation of the lab failed. The message contains the output of the failed command."""


def run(argv: Sequence[str | Path], *, stdin: str | None = None, check: bool = True) -> str:
    """Runs a program and returns its output. Raises LabError if it fails, unless `check` is False."""
    done = subprocess.run(argv, input=stdin, capture_output=True, text=True)
    if check and done.returncode:
        raise LabError(f"{' '.join(map(str, argv))}: {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def in_netns(name: str, argv: Sequence[str], *, stdin: str | None = None, check: bool = True) -> str:
    """Runs a program in a named network namespace."""
    return run(["nsenter", f"--net=/run/netns/{name}", *argv], stdin=stdin, check=check)


def process_name(pid: int) -> str:
    """The name of a process; empty if it does not exist."""
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return ""


def is_running(pid: int) -> bool:
    """Whether the process exists and is not a zombie."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    return stat.rpartition(")")[2].split()[0] not in "ZX"


def first_child(pid: int) -> int | None:
    try:
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except OSError:
        return None
    return int(children[0]) if children else None


def send_signal(pid: int, number: signal.Signals) -> bool:
    """Signals a process. Returns False if it does not exist."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return False
    return True


def wait_for(condition: Callable[[], bool], timeout_s: float, what: str, poll_s: float = 0.005) -> None:
    """Polls until `condition` is met. Raises LabError, which names `what`, after `timeout_s`."""
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline_s:
            raise LabError(f"{what}: not within {timeout_s} s")
        time.sleep(poll_s)
