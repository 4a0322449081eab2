"""Runs a Python module on a host of the lab: `python -m tests.lab.enter INIT_PID CGROUP_FILES MODULE …`.

It does what `nsenter` does, but executes no new program, so that a fork server's imported modules stay loaded.
CGROUP_FILES is a glob pattern on the host.
"""

import ctypes
import glob
import os
import runpy
import signal
import sys
from pathlib import Path

_NAMESPACES = ("cgroup", "ipc", "uts", "net", "pid", "mnt")
"""The mount namespace comes last, because it replaces /proc."""


def enter_namespaces(init_pid: str) -> None:
    """Return in a child process, since only children get the pid namespace. The parent ends with the child's status."""
    libc = ctypes.CDLL(None, use_errno=True)
    for kind in _NAMESPACES:
        with open(f"/proc/{init_pid}/ns/{kind}", "rb") as namespace:
            if libc.setns(namespace.fileno(), 0):
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), namespace.name)
    if child := os.fork():
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if status < 0:
            signal.raise_signal(-status)
        os._exit(status)


if __name__ == "__main__":
    _, init, cgroup_files, *sys.argv = sys.argv
    enter_namespaces(init)
    for path in glob.glob(cgroup_files):
        Path(path).write_text("0")
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
