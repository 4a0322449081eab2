"""Finds and ends daemons and what they leave running on purpose: shims, their tasks, the proxy and the DNS standby."""

from pathlib import Path

import psutil

STANDBY = "runtime.network.dns.standby"
"""Occurs in the command line of a DNS standby."""
_DAEMONS = ("daemon", "tests.faults.log_node")
_GONE = (psutil.NoSuchProcess, psutil.AccessDenied, psutil.ZombieProcess)


def processes_of(folder: Path) -> list[psutil.Process]:
    """Daemons and what outlives them, if their arguments name a path in `folder`, processes in a task's directory
    there, and all their descendants. Unrelated programs with files in `folder`, such as an editor, are not included.
    """
    processes: dict[int, psutil.Process] = {}
    # An object from an earlier call may stand for a process that has ended, and whose pid another one has now.
    psutil.process_iter.cache_clear()
    for process in psutil.process_iter():
        if _belongs(process, f"{folder.resolve()}/"):
            processes[process.pid] = process
            try:
                processes.update((child.pid, child) for child in process.children(recursive=True))
            except _GONE:
                continue
    return list(processes.values())


def end_processes_of(folder: Path, timeout_s: float = 30.0) -> int:
    """Kill the processes of `folder` until none is left, and return their number. Raises TimeoutError."""
    ended = 0
    while remaining := processes_of(folder):
        for process in remaining:
            try:
                process.kill()
            except _GONE:
                continue
        ended += len(remaining)
        _, alive = psutil.wait_procs(remaining, timeout=timeout_s)
        if alive:
            raise TimeoutError(f"processes that do not end: {alive}")
    return ended


def _belongs(process: psutil.Process, folder: str) -> bool:
    try:
        words, cwd = process.cmdline(), process.cwd()
    except _GONE:
        return False
    is_ours = any("shim" in word or STANDBY in word or word in _DAEMONS for word in words)
    is_ours = is_ours or Path(*words[:1]).name == "haproxy"
    return (is_ours and any(word.startswith(folder) for word in words)) or (cwd.startswith(folder) and "/tasks/" in cwd)
