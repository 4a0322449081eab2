"""A program that runs on a host of the lab."""

import signal
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.lab.commands import LabError, first_child, send_signal, wait_for
from tests.support import forked

_START_TIMEOUT_S = 60.0


class HostProcess:
    """`pid` is the program's pid on this machine, not the one within its host."""

    def __init__(self, argv: Sequence[str], env: Mapping[str, str], log: Path, *, server: int = 0) -> None:
        self.log = log
        with log.open("ab") as output:
            # To enter a pid namespace, nsenter starts the program as its child.
            self._nsenter = forked.start(argv, env, stdout=output.fileno(), stderr=output.fileno(), server=server)
        wait_for(
            lambda: self._nsenter.poll() is not None or first_child(self._nsenter.pid) is not None,
            _START_TIMEOUT_S,
            "start of a program",
        )
        pid = first_child(self._nsenter.pid)
        if pid is None:
            raise LabError(f"ended at once with {self._nsenter.wait()}; see {log}: {self.log_tail()}")
        self.pid = pid

    def signal(self, number: signal.Signals) -> None:
        """Signals the program, if it still runs."""
        if self._nsenter.poll() is None:
            send_signal(self.pid, number)
            if number is signal.SIGCONT:
                # nsenter stops itself when its child stops, so continue it, too.
                send_signal(self._nsenter.pid, signal.SIGCONT)

    def kill(self) -> None:
        """Kills the program with SIGKILL, and waits for its end."""
        self.signal(signal.SIGKILL)
        self.signal(signal.SIGCONT)
        self.wait()

    def terminate(self) -> None:
        self.signal(signal.SIGTERM)

    def wait(self, timeout_s: float | None = 60.0) -> int:
        """Waits for the end and returns the exit status; negative if a signal ended the program."""
        return self._nsenter.wait(timeout_s)

    def poll(self) -> int | None:
        return self._nsenter.poll()

    def log_tail(self, lines: int = 20) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])
