"""Tests killing an exec command after its timeout, on a slow engine and without leaving orphans."""

import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, cast

import pytest
import trio

from runtime.engine.docker.exec_kill import MARKER_VARIABLE, SCRIPT, kill_marked_processes


class Command:
    """An exec of the engine, which prints nothing."""

    def __init__(self, states: Sequence[dict[str, Any]]) -> None:
        self.states = list(states)

    async def inspect(self) -> dict[str, Any]:
        await trio.lowlevel.checkpoint()
        return self.states.pop(0)

    @asynccontextmanager
    async def start(self) -> AsyncIterator[Command]:
        yield self

    async def read_out(self) -> None:
        await trio.lowlevel.checkpoint()


class Container:
    id = "c1"

    def __init__(self) -> None:
        self.killers = 0

    async def exec(self, command: Sequence[str]) -> Command:
        await trio.lowlevel.checkpoint()
        self.killers += 1
        return Command([{"Running": True, "Pid": 7}, {"Running": False, "ExitCode": 0}])


async def test_a_command_that_the_engine_starts_after_the_first_poll_is_killed_too(
    autojump_clock: trio.testing.MockClock,
) -> None:
    container = Container()
    late = Command([{"Running": True, "ExitCode": None}, {"Running": False, "ExitCode": 137}])
    await kill_marked_processes(cast("Any", container), cast("Any", late), "m")
    assert (container.killers, late.states) == (2, [])


ALONE = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"]
FIRST_PROCESS = """
import os, subprocess, sys
script, mark, line, *shell = sys.argv[1:]
command = subprocess.Popen([*shell, "-c", line], env=os.environ | dict([mark.split("=")]), stdout=subprocess.PIPE)
command.stdout.readline()
killer = subprocess.Popen([*shell, "-c", script, mark])
while True:
    try:
        pid, status = os.wait()
    except ChildProcessError:
        break
    if pid != command.pid and status:
        print("killer" if pid == killer.pid else "orphan", status)
"""
"""Prints the unknown children that end badly, which PostgreSQL takes for crashes. It ends with the last process."""
HANG = "sh -c 'echo; exec sleep 1000'"


@pytest.mark.needs("unshare", "busybox")
@pytest.mark.parametrize("shell", ["dash", "bash", "busybox sh"])
@pytest.mark.parametrize(
    "line",
    [
        f"{HANG} || exit 1",
        f"sleep 1000 | (x=$({HANG} >&3); exit 1) 3>&1 || exit 1",
        pytest.param(f"until {HANG}; do :; done", marks=pytest.mark.soak),
    ],
    ids=["check", "pipeline", "loop"],
)
def test_pid_1_inherits_no_killed_orphan(shell: str, line: str) -> None:
    if subprocess.run([*ALONE, "true"]).returncode:
        pytest.skip("this needs a namespace for processes")
    first = [sys.executable, "-I", "-S", "-c", FIRST_PROCESS, SCRIPT, f"{MARKER_VARIABLE}=m", line, *shell.split()]
    assert subprocess.run([*ALONE, *first], stdout=subprocess.PIPE, text=True, timeout=60, check=True).stdout == ""
