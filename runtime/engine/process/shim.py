"""The shim: a standalone program that supervises one task of the process engine.

It is run as `python -S -I shim.py <task directory>`.

It uses only the standard library, so that it starts fast. It detaches, starts the program of `run.json` in a new
session, writes the output with timestamps into rotated files, checks the memory and process limits, and writes
`exit.json` at the end.

The shim survives the daemon: it has its own session without a terminal, and ignores the signals that end sessions. If
the shim is killed, the kernel kills the task's main process (PR_SET_PDEATHSIG), so that no task runs unsupervised.
Processes that the task leaves behind become children of the shim (PR_SET_CHILD_SUBREAPER), which kills them when the
task ends.

The launching process exits once the task runs (status 0) or cannot be started (status 1, with the reason on stderr). A
log record is `<unix seconds> <o|e> <text>\\n`.
"""

import ctypes
import errno
import json
import os
import resource
import select
import signal
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from types import FrameType
from typing import Any
lazy import re

PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36
WATCH_INTERVAL_S = 0.1
CHECK_INTERVAL_FACTOR = 20
"""The interval between limit checks is at least this multiple of a check's duration.

Checks are slow for tasks with thousands of threads or much shared memory.
"""
DRAIN_S = 1.0
READ_BYTES = 65536
MAX_RECORD_BYTES = 1024 * 1024
LIMIT_NUMBERS = {"locks": 10}
"""Limits of setrlimit(2) that the module `resource` has no name for."""
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


def read_process_identity(pid: int) -> dict[str, Any]:
    """Return a pid with its start time, which distinguishes it from later processes with the same pid."""
    # Under QEMU's user-mode emulation, a process reads a made-up start time in its own /proc/PID/stat.
    with open(f"/proc/{pid}/task/{pid}/stat", "rb") as file:
        start_ticks = int(file.read().rpartition(b")")[2].split()[19])
    with open("/proc/sys/kernel/random/boot_id") as file:
        return {"pid": pid, "start_ticks": start_ticks, "boot_id": file.read().strip()}


def write_json(path: str, document: Mapping[str, Any]) -> None:
    """Write the file atomically."""
    with open(path + ".new", "w") as file:
        json.dump(document, file)
    os.replace(path + ".new", path)


def list_descendants(pid: int) -> list[int]:
    """Return the pids of all running descendants of `pid`."""
    if not os.path.exists(f"/proc/{pid}/task/{pid}/children"):
        return scan_for_descendants(pid)
    below: list[int] = []
    unseen = [pid]
    while unseen:
        children = children_of(unseen.pop())
        below += children
        unseen += children
    return below


def children_of(pid: int) -> list[int]:
    """Return the children of a process. /proc lists each thread's children separately (proc_pid_task(5))."""
    children: list[int] = []
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except OSError:
        return children
    for thread in threads:
        try:
            with open(f"/proc/{pid}/task/{thread}/children") as file:
                children += [int(child) for child in file.read().split()]
        except OSError:
            continue
    return children


def scan_for_descendants(pid: int) -> list[int]:
    """Return the pids of all running descendants of `pid` by scanning all processes.

    This is for kernels without CONFIG_PROC_CHILDREN.
    """
    children: dict[int, list[int]] = {}
    for name in filter(str.isdecimal, os.listdir("/proc")):
        try:
            with open(f"/proc/{name}/stat", "rb") as file:
                parent = int(file.read().rpartition(b")")[2].split()[1])
        except OSError:
            continue
        children.setdefault(parent, []).append(int(name))
    below = children.get(pid, [])
    for each in below:  # grows as it is read
        below += children.get(each, [])
    return below


def sum_resident_bytes(pids: Iterable[int]) -> int:
    """Return the total resident memory of the processes, counting shared pages once for each process."""
    total = 0
    for pid in pids:
        try:
            with open(f"/proc/{pid}/statm") as file:
                total += int(file.read().split()[1]) * PAGE_BYTES
        except OSError:
            continue
    return total


def exceeds_memory_limit(pids: Sequence[int], limit_bytes: int) -> bool:
    """Return whether the processes exceed the memory limit, counting shared pages (as after a fork) once.

    Finding shared pages makes the kernel walk all pages. So the cheap sum, which is never lower, is checked first.
    """
    return sum_resident_bytes(pids) > limit_bytes and sum(map(read_proportional_memory_bytes, pids)) > limit_bytes


def read_proportional_memory_bytes(pid: int) -> int:
    """Return the process's resident memory, counting only its share of shared pages (Pss in proc_pid_smaps(5))."""
    try:
        with open(f"/proc/{pid}/smaps_rollup") as file:
            return next((int(line.split()[1]) * 1024 for line in file if line.startswith("Pss:")), 0)
    except OSError:
        # The process has exited, or belongs to another user.
        return sum_resident_bytes([pid])


class RotatingLog:
    """Writes records to numbered files. Rotation begins a file with the next number, and deletes the oldest."""

    def __init__(self, folder: str, max_bytes: int, max_files: int) -> None:
        self.folder, self.max_bytes, self.max_files = folder, max_bytes, max(1, max_files)
        os.makedirs(folder, exist_ok=True)
        self.number = max(self.list_file_numbers(), default=1)
        self.open()

    def list_file_numbers(self) -> list[int]:
        return [int(name[:-4]) for name in os.listdir(self.folder) if name.endswith(".log")]

    def open(self) -> None:
        self.file = open(os.path.join(self.folder, f"{self.number:08}.log"), "ab")  # noqa: SIM115
        self.size = self.file.tell()

    def write(self, tag: bytes, text: bytes) -> None:
        record = b"%.6f %s %s\n" % (time.time(), tag, text)
        try:
            if self.size and self.size + len(record) > self.max_bytes:
                self.rotate()
            self.file.write(record)
            self.file.flush()
            self.size += len(record)
        except OSError:
            # On a full disk, lines are lost, but the task runs on.
            return

    def rotate(self) -> None:
        self.file.close()
        self.number += 1
        self.open()
        for number in self.list_file_numbers():
            if number <= self.number - self.max_files:
                os.unlink(os.path.join(self.folder, f"{number:08}.log"))


class OutputPipe:
    """Splits the data of one of the task's output pipes into lines, and logs them."""

    def __init__(self, fd: int, tag: bytes, log: RotatingLog) -> None:
        self.fd, self.tag, self.log, self.rest = fd, tag, log, b""
        os.set_blocking(fd, False)

    def read_and_log(self) -> bool:
        """Read and log the available data. Returns False at the end of the stream."""
        try:
            data = os.read(self.fd, READ_BYTES)
        except BlockingIOError:
            return True
        *lines, self.rest = (self.rest + data).split(b"\n")
        for line in lines:
            self.write(line)
        while len(self.rest) > MAX_RECORD_BYTES:
            self.log.write(self.tag, self.rest[:MAX_RECORD_BYTES])
            self.rest = self.rest[MAX_RECORD_BYTES:]
        return bool(data)

    def close(self) -> None:
        """Log the last line, if it has no newline."""
        if self.rest:
            self.log.write(self.tag, self.rest)
            self.rest = b""

    def write(self, line: bytes) -> None:
        for start in range(0, len(line) or 1, MAX_RECORD_BYTES):
            self.log.write(self.tag, line[start : start + MAX_RECORD_BYTES])


def set_rlimit(name: str, soft: int, hard: int) -> None:
    """Set a resource limit (rlimit) of this process. Raises OSError."""
    try:
        resource.setrlimit(LIMIT_NUMBERS.get(name) or getattr(resource, f"RLIMIT_{name.upper()}"), (soft, hard))
    except ValueError as error:
        # Python's translation of EPERM: the hard limit can only be lowered.
        raise OSError(errno.EPERM, str(error)) from error


def try_write_kernel_file(path: str, text: str) -> None:
    """Write to a kernel file, ignoring errors so that a task still runs if the kernel lacks the setting."""
    try:
        with open(path, "w") as file:
            file.write(text)
    except OSError:
        return


def oom_kills(path: str) -> int:
    """Return a cgroup's count of OOM kills from the events file at `path`, or 0 if that is unavailable."""
    try:
        with open(path) as file:
            return next((int(line.split()[1]) for line in file if line.startswith("oom_kill ")), 0)
    except OSError:
        return 0


def start_task(run: Mapping[str, Any], libc: ctypes.CDLL) -> tuple[int, int, int]:
    """Start the task and return its pid and the pipes of its stdout and stderr. Raises OSError on failure."""
    out_read, out_write = os.pipe()
    err_read, err_write = os.pipe()
    failed_read, failed_write = os.pipe()
    pid = os.fork()
    if pid == 0:
        what = run["argv"][0]
        try:
            os.setsid()
            os.dup2(out_write, 1)
            os.dup2(err_write, 2)
            os.chdir(run["cwd"])
            # The shim keeps the daemon's protection from the OOM killer, since the task would die with it.
            try_write_kernel_file("/proc/self/oom_score_adj", str(run.get("oom_score", 0)))
            for entrance in run.get("entrances", ()):
                try_write_kernel_file(entrance, "0")
            if run["cgroup_procs"]:
                with open(run["cgroup_procs"], "w") as procs:
                    procs.write("0")
            for name, (soft, hard) in run["ulimits"].items():
                what = f"ulimit {name}"
                set_rlimit(name, soft, hard)
            what = run["argv"][0]
            if run["uid"] is not None:
                os.setgroups(run["groups"])
                os.setgid(run["gid"])
                os.setuid(run["uid"])
            elif run["groups"]:
                os.setgroups([*os.getgroups(), *run["groups"]])
            libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            for handled in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGPIPE, signal.SIGCHLD):
                signal.signal(handled, signal.SIG_DFL)
            os.execvpe(run["argv"][0], run["argv"], run["env"])
        except OSError as error:
            os.write(failed_write, f"{error.errno} {what}".encode())
        finally:
            os._exit(127)
    for fd in (out_write, err_write, failed_write):
        os.close(fd)
    failure = os.read(failed_read, READ_BYTES).decode()
    os.close(failed_read)
    if failure:
        os.waitpid(pid, 0)
        number, _, what = failure.partition(" ")
        raise OSError(int(number), os.strerror(int(number)), what)
    return pid, out_read, err_read


def supervise_task(run: Mapping[str, Any], pid: int, outputs: Sequence[OutputPipe], wake_fd: int) -> tuple[int, str]:
    """Log the output and check the limits until the task exits.

    Returns its wait status, and the limit for which it was killed: "memory", "pids" or "".
    """
    poll = select.poll()
    by_fd = {output.fd: output for output in outputs}
    for fd in (*by_fd, wake_fd):
        poll.register(fd, select.POLLIN)
    memory_limit, pids_limit = run["memory_limit_bytes"], run["pids_limit"]
    is_limited = bool(memory_limit or pids_limit)
    next_check_s = time.monotonic()
    killed = ""
    while True:
        for fd, _ in poll.poll(max(0.0, next_check_s - time.monotonic()) * 1000 if is_limited else None):
            if fd == wake_fd:
                os.read(wake_fd, 512)
            elif not by_fd[fd].read_and_log():
                poll.unregister(fd)
        while True:
            try:
                ended, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                break
            if ended == pid:
                return status, killed
            if not ended:
                break
        began_s = time.monotonic()
        if not is_limited or began_s < next_check_s:
            continue
        tree = list_descendants(os.getpid())
        if not killed and memory_limit and exceeds_memory_limit(tree, memory_limit):
            killed = "memory"
        elif not killed and pids_limit and len(tree) > pids_limit:
            killed = "pids"
        if killed:
            # Repeat this at each check until the task has exited: the list may have missed new processes.
            kill_all(tree)
        next_check_s = began_s + max(WATCH_INTERVAL_S, (time.monotonic() - began_s) * CHECK_INTERVAL_FACTOR)


def kill_all(pids: Iterable[int]) -> None:
    for pid in pids:
        try:
            os.kill(pid, signal.SIGKILL)
        except ProcessLookupError:
            continue


def kill_leftover_processes() -> None:
    """Kill the processes that the task left behind. As in a container, none outlives the main process."""
    while tree := list_descendants(os.getpid()):
        kill_all(tree)
        try:
            os.waitpid(-1, 0)
        except ChildProcessError:
            return


def drain_output(outputs: Sequence[OutputPipe]) -> None:
    """Log the rest of the output. Stop after `DRAIN_S`, in case a process outside the task holds a pipe open."""
    poll = select.poll()
    open_outputs = {output.fd: output for output in outputs}
    for fd in open_outputs:
        poll.register(fd, select.POLLIN)
    deadline = time.monotonic() + DRAIN_S
    while open_outputs and (left := deadline - time.monotonic()) > 0:
        for fd, _ in poll.poll(left * 1000):
            if not open_outputs[fd].read_and_log():
                poll.unregister(fd)
                del open_outputs[fd]
    for output in outputs:
        output.close()


def detach_from_daemon(ready_fd: int) -> None:
    """Become independent of the daemon: a new session, no inherited streams, and no signals that end sessions."""
    os.setsid()
    null = os.open(os.devnull, os.O_RDWR)
    for fd in (0, 1, 2):
        os.dup2(null, fd)
    os.close(null)
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGPIPE):
        signal.signal(number, signal.SIG_IGN)
    os.set_inheritable(ready_fd, False)


def noop_signal_handler(number: int, frame: FrameType | None) -> None:
    """Do nothing. Python writes a signal to the wake-up pipe only if the signal has a handler."""


def shim(folder: str, ready_fd: int) -> None:
    """Run the task to its end, in the detached process."""
    detach_from_daemon(ready_fd)
    with open(os.path.join(folder, "run.json")) as file:
        run = json.load(file)
    if run.get("env_file"):
        # These values are secret, so they are only in this file, which is in memory.
        with open(run["env_file"]) as file:
            inject_secrets(run, json.load(file))
    libc = ctypes.CDLL(None)
    libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    wake_read, wake_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.signal(signal.SIGCHLD, noop_signal_handler)
    signal.set_wakeup_fd(wake_write, warn_on_full_buffer=False)
    log = RotatingLog(os.path.join(folder, "log"), run["log_max_bytes"], run["log_max_files"])
    started_at_s, kills_before = time.time(), oom_kills(run.get("oom_events", ""))
    pid, out_read, err_read = start_task(run, libc)
    started = {
        "shim": read_process_identity(os.getpid()),
        "main": read_process_identity(pid),
        "started_at_s": started_at_s,
    }
    write_json(os.path.join(folder, "shim.json"), started)
    os.close(ready_fd)

    outputs = [OutputPipe(out_read, b"o", log), OutputPipe(err_read, b"e", log)]
    status, killed = supervise_task(run, pid, outputs, wake_read)
    finished_at_s = time.time()
    kill_leftover_processes()
    drain_output(outputs)
    code = os.waitstatus_to_exitcode(status)
    end = {
        "exit_code": code if code >= 0 else 128 - code,
        "finished_at_s": finished_at_s,
        "oom_killed": killed == "memory" or oom_kills(run.get("oom_events", "")) > kills_before,
        "error": "more processes than its limit" if killed == "pids" else "",
    }
    write_json(os.path.join(folder, "exit.json"), end)


def inject_secrets(run: dict[str, Any], secrets: dict[str, str]) -> None:
    """Add the secret variables to `run` and expand references to them, as `consensus.model.secret_references` does.

    The logic is duplicated because this program imports nothing from the daemon. It imports `re` only if there are
    references.
    """

    def expand(text: str) -> str:
        if "$(HIVEMIND_SECRET_" not in text:
            return text
        return re.sub(r"\$\((HIVEMIND_SECRET_\w+)\)", lambda found: secrets.get(found[1], found[0]), text)

    run["argv"] = [expand(word) for word in run["argv"]]
    run["env"] = {**{name: expand(text) for name, text in run["env"].items()}, **secrets}


def main(folder: str) -> int:
    ready_read, ready_write = os.pipe()
    if os.fork() == 0:
        os.close(ready_read)
        try:
            shim(folder, ready_write)
        except OSError as error:
            name = error.filename or folder
            try:
                os.write(ready_write, f"{name}: {os.strerror(error.errno or errno.EIO)}".encode())
            except OSError:
                os._exit(2)  # The task had started. The missing exit.json shows that the shim died.
            os._exit(1)
        os._exit(0)
    os.close(ready_write)
    with os.fdopen(ready_read, "rb") as ready:
        failure = ready.read()
    if failure:
        sys.stderr.buffer.write(failure)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
