"""The process engine's `exec`: run a command with a running task's working directory, environment and user."""

import errno
import fcntl
import os
import pty
import select
import signal
import struct
import subprocess
import sys
import termios
from collections.abc import Mapping, Sequence
from contextlib import suppress

import anyio

from runtime import oom_scores
from runtime.container_access import LogStreamName
from runtime.engine.base import EXEC_OUTPUT_LIMIT_BYTES, ExecResult
from runtime.engine.process.task_files import TaskRunConfig
from runtime.system_calls import open_pidfd

_READ_BYTES = 64 * 1024
_EXIT_AFTER_EOF_S = 2.0
_NOT_FOUND_EXIT_CODE = 127
_LAUNCHER = """
import fcntl, os, sys, termios
score, tty, *command = sys.argv[1:]
try:
    with open("/proc/self/oom_score_adj", "w") as file:
        file.write(score)
except OSError:
    pass
if tty:
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execvp(command[0], command)
"""
"""A launcher script that sets a command's OOM score and makes the tty its controlling terminal.

The controlling terminal is needed for job control and Ctrl-C. A `preexec_fn` could do this, but is not safe in a
process with threads.
"""


def _wrap_in_launcher(run: TaskRunConfig, command: Sequence[str], env: Mapping[str, str], *, tty: bool) -> list[str]:
    """Wrap `command` in a launcher that gives it the same OOM score as tasks.

    Without a tty, raises FileNotFoundError if the program is missing.
    """
    score = oom_scores.choose_task_process_oom_score()
    with_python = [sys.executable, "-S", "-I", "-c", _LAUNCHER, str(score), "tty" if tty else "", *command]
    if tty:
        return with_python
    with_shell = oom_scores.unprotected(command, score=score, env=env, cwd=run.cwd)
    # The shell starts faster, but drops variables with names such as `a.b`.
    return with_shell if all(name.isascii() and name.isidentifier() for name in env) else with_python


class ProcessExec:
    """The `ExecStream` of a process on this machine. `aclose` kills its process group."""

    def __init__(self, process: subprocess.Popen[bytes], outputs: Mapping[int, LogStreamName], stdin_fd: int):
        self._process = process
        self._outputs = dict(outputs)
        self._stdin_fd: int | None = stdin_fd
        self._tty = stdin_fd in outputs
        self._epoll = select.epoll()
        for fd in outputs:
            os.set_blocking(fd, False)
            self._epoll.register(fd, select.EPOLLIN)
        os.set_blocking(stdin_fd, False)

    @classmethod
    def start(
        cls, run: TaskRunConfig, command: Sequence[str], *, tty: bool, env: Mapping[str, str] | None
    ) -> ProcessExec:
        """Start the command. Blocks for 1 to 2 ms. Raises OSError if the command cannot be started."""
        if any("\0" in word for word in command):
            raise OSError(errno.EINVAL, "the command contains NUL")
        variables = {**run.env_with_secrets, **({"TERM": "xterm"} if tty else {}), **(env or {})}
        argv = _wrap_in_launcher(run, command, variables, tty=tty)
        if tty:
            ours, theirs = pty.openpty()
            pipes = [(ours, theirs)] * 3
        else:
            stdin_read, stdin_write = os.pipe()
            pipes = [(stdin_write, stdin_read), os.pipe(), os.pipe()]
        try:
            process = subprocess.Popen(
                argv,
                stdin=pipes[0][1],
                stdout=pipes[1][1],
                stderr=pipes[2][1],
                cwd=run.cwd,
                env=variables,
                start_new_session=True,
                user=run.uid,
                group=run.gid,
                extra_groups=run.groups or (None if run.uid is None else []),
            )
        except BaseException:
            for fd in {ours for ours, _ in pipes}:
                os.close(fd)
            raise
        finally:
            for fd in {theirs for _, theirs in pipes}:
                os.close(fd)
        names: Sequence[LogStreamName] = ("stdout", "stderr")
        outputs = {pipes[0][0]: names[0]} if tty else {pipes[1][0]: names[0], pipes[2][0]: names[1]}
        return cls(process, outputs, pipes[0][0])

    async def send(self, data: bytes) -> None:
        """Write to the command's stdin. Does nothing if the command has closed it."""
        view = memoryview(data)
        while view and self._stdin_fd is not None:
            try:
                view = view[os.write(self._stdin_fd, view) :]
            except BlockingIOError:
                await anyio.wait_writable(self._stdin_fd)
            except OSError as error:
                if error.errno not in (errno.EPIPE, errno.EIO):
                    raise
                return

    async def send_eof(self) -> None:
        """Close the command's stdin; with a tty, send the end-of-file character."""
        if self._tty:
            await self.send(b"\x04")
        elif self._stdin_fd is not None:
            os.close(self._stdin_fd)
            self._stdin_fd = None

    async def receive(self) -> tuple[LogStreamName, bytes]:
        """Return the next chunk of output, or `("stdout", b"")` at the end."""
        while self._outputs:
            await anyio.wait_readable(self._epoll.fileno())
            for fd, _ in self._epoll.poll(0, 1):
                try:
                    data = os.read(fd, _READ_BYTES)
                except OSError as error:
                    if error.errno != errno.EIO:
                        raise
                    data = b""  # EIO: no process has the tty open any more
                stream = self._outputs[fd]
                if data:
                    return stream, data
                del self._outputs[fd]
                self._epoll.unregister(fd)
                if fd != self._stdin_fd:
                    os.close(fd)
        return "stdout", b""

    async def resize(self, *, columns: int, rows: int) -> None:
        """Set the terminal's size."""
        if self._tty and self._stdin_fd is not None:
            fcntl.ioctl(self._stdin_fd, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    async def exit_code(self) -> int | None:
        """Return the exit code, or None while the command is running.

        Once the output has ended, this waits up to 2 s for the command to exit.
        """
        if not self._outputs and self._process.poll() is None:
            with anyio.move_on_after(_EXIT_AFTER_EOF_S):
                await self.wait()
        code = self._process.poll()
        return code if code is None or code >= 0 else 128 - code

    async def aclose(self) -> None:
        """Kill the process group, and reap the command."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        with anyio.CancelScope(shield=True):
            await self.wait()
        self._process.wait()
        self._epoll.close()
        for fd in {*self._outputs, *([] if self._stdin_fd is None else [self._stdin_fd])}:
            os.close(fd)
        self._outputs, self._stdin_fd = {}, None

    async def wait(self) -> None:
        """Return when the command has exited."""
        if self._process.poll() is not None:
            return
        fd = open_pidfd(self._process.pid)
        try:
            await anyio.wait_readable(fd)
        finally:
            os.close(fd)


async def run_command_in_task(
    run: TaskRunConfig, command: Sequence[str], *, timeout_s: float, env: Mapping[str, str] | None
) -> ExecResult:
    """Run a command to its end. After `timeout_s`, kill it and raise TimeoutError."""
    try:
        process = ProcessExec.start(run, command, tty=False, env=env)
    except OSError as error:
        return ExecResult(_NOT_FOUND_EXIT_CODE, f"{command[0]}: {error.strerror}\n".encode())
    output = bytearray()
    try:
        with anyio.fail_after(timeout_s):
            await process.send_eof()
            while data := (await process.receive())[1]:
                output += data[: EXEC_OUTPUT_LIMIT_BYTES - len(output)]
            await process.wait()
        exit_code = await process.exit_code()
    finally:
        await process.aclose()
    return ExecResult(-1 if exit_code is None else exit_code, bytes(output))
