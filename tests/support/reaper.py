"""Cleans up after a test run that was killed, even by SIGKILL, like testcontainers' Ryuk does for containers.

    release = reap_after_exit([sys.executable, "-m", "tests.support.leftovers", str(folder), ""])
    …                # start, use and stop the resource
    release()

The reaper is a separate process (`python reaper.py`) in its own session, started by the first call. It reads from a
pipe that only the test process holds. When the kernel closes the pipe, the reaper runs the commands that were not
released, the last one first, and logs them in REPORT.
"""

import atexit
import itertools
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import IO

REPORT = Path(tempfile.gettempdir(), "hivemind-reaper.log")
_ROOT = Path(__file__).resolve().parents[2]
_COMMAND_TIMEOUT_S = 60.0

_numbers = itertools.count()


def reap_after_exit(argv: Sequence[str], env: Mapping[str, str] | None = None) -> Callable[[], None]:
    """Register a command that the reaper runs if this process ends without releasing it.

    The command runs in the root folder of the checkout, with `env` added to the environment. It must be harmless if
    there is nothing to clean up. Returns the function that releases it.
    """
    pipe, number = _pipe_of(os.getpid()), next(_numbers)

    def send(*words: object) -> None:
        pipe.write(json.dumps([number, *words]).encode() + b"\n")

    send(argv, dict(env or {}))
    return send


@cache
def _pipe_of(pid: int) -> IO[bytes]:
    """The pipe to the reaper of process `pid`, the current one. A fork of it gets its own reaper."""
    reaper = subprocess.Popen(
        [sys.executable, "-I", "-S", __file__],
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        cwd=_ROOT,
        start_new_session=True,
    )
    pipe = reaper.stdin
    assert pipe is not None

    @atexit.register
    def end() -> None:
        if os.getpid() == pid:
            pipe.close()
            reaper.wait()

    return pipe


def main() -> None:
    """Read until the pipe is closed, then run the commands that were not released."""
    registered: dict[int, list[object]] = {}
    for line in sys.stdin:
        number, *command = json.loads(line)
        if command:
            registered[number] = command
        else:
            del registered[number]
    for argv, env in reversed(registered.values()):
        _run(argv, env)  # type: ignore[arg-type]


def _run(argv: list[str], env: dict[str, str]) -> None:
    with REPORT.open("a") as report:
        print("left behind by a run:", *argv, file=report, flush=True)
        try:
            subprocess.run(
                argv,
                env=os.environ | env,
                stdin=subprocess.DEVNULL,
                stdout=report,
                stderr=report,
                timeout=_COMMAND_TIMEOUT_S,
                check=True,
            )
        except (OSError, subprocess.SubprocessError) as error:
            print(error, file=report)


if __name__ == "__main__":
    main()
