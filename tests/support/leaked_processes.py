"""Fails a test run that leaves processes running, and kills them.

HAProxy, keepalived and shims detach from their parents, and some get an empty environment or another user. So a session
marks its processes with a resource limit, which all descendants inherit and every user can read: it sets the soft
RLIMIT_LOCKS, which Linux has ignored since 2.4.25, to a random number. Each xdist worker has its own number.
"""

import os
import re
import secrets
import shlex
import time
from pathlib import Path
from typing import Any

import psutil
import pytest

EXIT_TIMEOUT_S = 10.0
"""How long to wait for processes that are already exiting, such as the workers of a stopped HAProxy."""
_HELPERS = ("tests.support.fork_server", "tests/support/reaper.py", "from multiprocessing.")
"""Parts of the command lines of the children that serve a whole session, and end when pytest exits."""
_MARK = re.compile(r"^Max file locks +(\d+)", re.MULTILINE)
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_POLL_S = 0.05
_GONE = (FileNotFoundError, ProcessLookupError, psutil.NoSuchProcess)


class LeakedProcesses:
    """A pytest plugin for the main process and for each xdist worker."""

    def __init__(self) -> None:
        self._mark = 2**32 + secrets.randbits(60)
        self._starts: list[tuple[int, str]] = [(0, "the collection")]
        """The start of each test, in clock ticks since boot."""
        self._leaks: list[str] = []

    def pytest_sessionstart(self) -> None:
        process = psutil.Process()
        process.rlimit(psutil.RLIMIT_LOCKS, (self._mark, process.rlimit(psutil.RLIMIT_LOCKS)[1]))

    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        self._starts.append((int(time.clock_gettime(time.CLOCK_BOOTTIME) * _TICKS_PER_S), item.nodeid))

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        # A worker that has crashed has no output.
        self._leaks += getattr(node, "workeroutput", {}).get("leaked_processes", [])

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Runs last, because an interrupted run finalizes its fixtures in this hook."""
        self._leaks += self._kill_leaked()
        if (output := getattr(session.config, "workeroutput", None)) is not None:
            output["leaked_processes"] = self._leaks
        elif self._leaks and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._leaks:
            terminalreporter.section("FAILED: tests left processes running", sep="=", red=True)
            for line in self._leaks:
                terminalreporter.line(line)

    def _kill_leaked(self) -> list[str]:
        """Kill the session's processes that do not exit in time, and return a description of each."""
        deadline_s = time.monotonic() + EXIT_TIMEOUT_S
        while (remaining := self._find_processes()) and time.monotonic() < deadline_s:
            time.sleep(_POLL_S)
        leaks: dict[int, str] = {}
        # A process may start another one before it is killed.
        while new := [process for process in remaining if process.pid not in leaks]:
            for process in new:
                try:
                    leaks[process.pid] = self._describe(process)
                    process.kill()
                except _GONE:
                    continue
                except psutil.AccessDenied:
                    leaks[process.pid] += " (no permission to kill it)"
            remaining = self._find_processes()
        return list(leaks.values())

    def _find_processes(self) -> list[psutil.Process]:
        """Return the running processes with this session's mark, except for pytest and its helpers."""
        found = []
        for pid in psutil.pids():
            try:
                mark = _MARK.search(Path(f"/proc/{pid}/limits").read_text())
                if mark and int(mark[1]) == self._mark and _is_leak(process := psutil.Process(pid)):
                    found.append(process)
            except (*_GONE, PermissionError):
                # With the mount option hidepid, the processes of other users are not readable.
                continue
        return found

    def _describe(self, process: psutil.Process) -> str:
        """Return the test during which the process started, its pid and its command line."""
        # The 22nd field, `starttime`; see proc_pid_stat(5).
        started = int(Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[19])
        # If tests began in that same tick, each of them may have started the process.
        earlier = [name for tick, name in self._starts if tick < started]
        tests = [*earlier[-1:], *(name for tick, name in self._starts if tick == started)]
        return f"{' or '.join(tests)}: pid {process.pid}: {shlex.join(process.cmdline())}"


def _is_leak(process: psutil.Process) -> bool:
    if process.pid == os.getpid() or process.status() == psutil.STATUS_ZOMBIE:
        return False
    return process.ppid() != os.getpid() or not any(part in " ".join(process.cmdline()) for part in _HELPERS)
