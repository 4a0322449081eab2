"""Tests how the shim finds the processes of its task."""

import subprocess
import sys

from runtime.engine.process import shim

_FROM_A_THREAD = """
import subprocess, sys, threading
def fork():
    for _ in range(9):
        subprocess.Popen(sys.argv[1:])
    threading.Event().wait()
threading.Thread(target=fork).start()
"""


def test_descendants_are_found_on_kernels_without_lists_of_children() -> None:
    argv = [sys.executable, "-c", _FROM_A_THREAD, "sh", "-c", "sleep 1000 & echo $!; wait"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as parent:
        assert parent.stdout is not None
        pids = [int(parent.stdout.readline()) for _ in range(9)]
        found = shim.scan_for_descendants(parent.pid)
        assert sorted(found) == sorted(shim.list_descendants(parent.pid))
        assert set(pids) < set(found)
        assert len(found) == 18
        shim.kill_all([parent.pid, *found])
