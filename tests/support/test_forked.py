"""Forked programs behave like executed ones: output, exit status, session and signals."""

import os
import signal
import subprocess
import sys

import psutil
import pytest

from tests.support import forked
from tests.support.addresses import refusing_server

HIVEMIND = [sys.executable, "-m", "hivemind"]


@pytest.mark.slow
def test_output_and_status_equal_those_of_an_executed_program() -> None:
    with refusing_server() as server:
        for words in (["--no-such-option"], ["node", "ls", "--server", f"http://{server}"]):
            executed = subprocess.run([*HIVEMIND, *words], env=os.environ, capture_output=True, text=True)
            done = forked.run_text([*HIVEMIND, *words], os.environ)
            assert (done.returncode, done.stdout, done.stderr) == (
                executed.returncode,
                executed.stdout,
                executed.stderr,
            )


def test_a_forked_program_has_its_own_session_and_can_be_killed() -> None:
    with open(os.devnull, "wb") as nothing:
        output = nothing.fileno()
        argv = [sys.executable, "-m", "http.server", "0", "--bind", "127.0.0.1"]
        processes = [forked.start(argv, os.environ, stdout=output, stderr=output, server=n) for n in range(2)]
    for process in processes:
        assert process.poll() is None
        assert os.getsid(process.pid) == process.pid
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0.01)
        process.send_signal(signal.SIGKILL)
        assert process.wait(10) == -signal.SIGKILL
        assert not psutil.pid_exists(process.pid)
