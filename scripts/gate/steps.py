"""Runs commands side by side, each as soon as those that it depends on have passed, and measures them."""

import json
import os
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from tests.support.cpu_clock import CpuClock, why_no_cpu_clock

RESULT_FILE = "step.json"
DURATIONS_VARIABLE = "HIVEMIND_TEST_DURATIONS"
_POLL_S = 0.2
_CLEANUP_S = 120.0
"""The time between SIGTERM and SIGKILL, in which tests remove their hosts and containers."""

Outcome = Literal["passed", "failed", "timed out", "stopped", "not run"]


@dataclass(frozen=True)
class Step:
    """A shell command.

    Attributes:
        after: the names of earlier steps that must pass first.
        limit_s: ends a step that hangs. It is far above the budget, so that a slow machine fails nothing.
        is_fatal: its failure stops all other steps.
    """

    name: str
    command: str
    after: tuple[str, ...] = ()
    limit_s: float = 1800.0
    is_fatal: bool = False


@dataclass(frozen=True)
class Result:
    """The end of a step. `began_s` counts from the start of the run, and `cpu_s` is None if it cannot be measured."""

    name: str
    outcome: Outcome
    began_s: float = 0.0
    elapsed_s: float = 0.0
    cpu_s: float | None = None
    output: str = ""


class Runner:
    """Runs steps in `root`. Each gets a subfolder of `folder`, for its output, its result and its tests' durations."""

    def __init__(self, root: Path, folder: Path) -> None:
        self._root = root
        self._folder = folder / str(time.time_ns())
        self._start_s = time.monotonic()
        self._is_stopping = threading.Event()
        self._printing = threading.Lock()
        self.why_no_cpu_times = why_no_cpu_clock()

    def stop(self) -> None:
        """End the running steps, and start no others."""
        self._is_stopping.set()

    def run(self, steps: Sequence[Step]) -> list[Result]:
        futures: dict[str, Future[Result]] = {}
        with ThreadPoolExecutor(len(steps)) as threads:
            for step in steps:
                earlier = [futures[name] for name in step.after]
                futures[step.name] = threads.submit(self._run_after, step, earlier)
        return [future.result() for future in futures.values()]

    def _run_after(self, step: Step, earlier: list[Future[Result]]) -> Result:
        if any(future.result().outcome != "passed" for future in earlier) or self._is_stopping.is_set():
            return Result(step.name, "not run")
        folder = self._folder / step.name
        folder.mkdir(parents=True)
        result = self._measure(step, folder)
        if step.is_fatal and result.outcome != "passed":
            self.stop()
        (folder / RESULT_FILE).write_text(json.dumps(asdict(result)))
        self._print(step, f"{result.outcome} after {result.elapsed_s:.0f} s\n".encode())
        return result

    def _measure(self, step: Step, folder: Path) -> Result:
        environment = dict(os.environ)
        environment.pop(DURATIONS_VARIABLE, None)
        clock = None
        if not self.why_no_cpu_times:
            environment[DURATIONS_VARIABLE] = str(folder)
            clock = CpuClock()
        began_s, log = time.monotonic(), folder / "output"
        # The output goes to a file, because a daemon that outlives its step would keep a pipe open.
        with log.open("wb") as output:
            process = subprocess.Popen(
                ["bash", "-euo", "pipefail", "-c", step.command],
                cwd=self._root,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                # Linux shares the CPU among sessions, and each daemon has one. Steps in one session would starve.
                start_new_session=True,
            )
        outcome = self._follow(step, process, log)
        elapsed_s, cpu_s = time.monotonic() - began_s, None
        if clock:
            cpu_s = clock.read_s()
            clock.close()
        return Result(step.name, outcome, began_s - self._start_s, elapsed_s, cpu_s, log.read_text(errors="replace"))

    def _follow(self, step: Step, process: subprocess.Popen[bytes], log: Path) -> Outcome:
        """Print a step's output until it ends, and end it at its limit or when the run stops."""
        deadline_s, unfinished_line = time.monotonic() + step.limit_s, b""
        interruption: Outcome | None = None
        with log.open("rb") as output:
            while process.poll() is None:
                is_late = time.monotonic() > deadline_s
                if interruption is None and (is_late or self._is_stopping.is_set()):
                    interruption = "timed out" if is_late else "stopped"
                    deadline_s = time.monotonic() + _CLEANUP_S
                    _signal_group(process, signal.SIGTERM)
                elif is_late:
                    _signal_group(process, signal.SIGKILL)
                with suppress(subprocess.TimeoutExpired):
                    process.wait(_POLL_S)
                lines, _, unfinished_line = (unfinished_line + output.read()).rpartition(b"\n")
                self._print(step, lines)
            self._print(step, unfinished_line + output.read())
        return interruption or ("passed" if process.returncode == 0 else "failed")

    def _print(self, step: Step, output: bytes) -> None:
        with self._printing:
            for line in output.decode(errors="replace").splitlines():
                print(f"{time.monotonic() - self._start_s:4.0f} s  {step.name:<10} | {line}", flush=True)


def _signal_group(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, number)
