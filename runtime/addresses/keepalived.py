"""Manages the keepalived process that holds floating addresses. It keeps running when the daemon exits.

This keepalived has its own configuration and pid files, so a keepalived that the machine's owner runs is not affected.
keepalived consists of a parent process and a child process that speaks VRRP. The parent restarts the child if it exits,
and the child gives up its addresses when the parent exits.
"""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

import psutil
import trio

from runtime.addresses import keepalived_config
from runtime.proxy.haproxy import write_private_file

_PATH = "/usr/local/sbin:/usr/sbin:/sbin"
_START = 'pid=$1; shift; "$@" & echo $! >"$pid"'
_TIMEOUT_S = 10.0
_POLL_S = 0.02
_MAX_MESSAGES_BYTES = 1 << 20


class KeepalivedError(Exception):
    """keepalived is missing, does not start, or rejects a configuration."""


def find_keepalived_executable() -> str:
    """Return the path of keepalived. Raises KeepalivedError if it is missing or this user cannot run it."""
    path = shutil.which("keepalived", path=f"{os.environ.get('PATH', '')}:{_PATH}")
    if path is None:
        raise KeepalivedError("keepalived is not installed: apt-get install keepalived, or the package of your system")
    if os.geteuid() != 0:
        raise KeepalivedError("only a daemon that runs as root can hold addresses")
    return path


async def check_keepalived_compatibility() -> None:
    """Check that this machine has a keepalived that accepts Hivemind's configuration.

    Raises KeepalivedError or OSError.
    """
    program = find_keepalived_executable()
    example = keepalived_config.VrrpInstance(address="127.0.0.2", router_id=1, interface="example", source="127.0.0.1")
    with tempfile.TemporaryDirectory(dir="/run") as name:
        folder = Path(name)
        write_private_file(folder / keepalived_config.make_weight_file_name(example.address), "0\n")
        write_private_file(folder / "keepalived.conf", keepalived_config.render_config([example], folder))
        await _check_config(program, folder / "keepalived.conf")


async def _check_config(program: str, file: Path) -> None:
    checked = await trio.run_process(
        [program, "--config-test", "--no-syslog", "--use-file", str(file)],
        stdin=subprocess.DEVNULL,
        capture_stdout=True,
        stderr=subprocess.STDOUT,
        env={"PATH": _PATH},
        check=False,
    )
    if checked.returncode:
        raise KeepalivedError(f"keepalived refuses its configuration: {_quote_last_log_lines(checked.stdout)}")


class Keepalived:
    """Starts, reloads and stops the keepalived whose files are in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._config = folder / "keepalived.conf"
        self._messages = folder / "keepalived.log"
        self._started_pid, self._parent_pid, self._child_pid = (
            folder / f"{name}.pid" for name in ("started", "parent", "vrrp")
        )

    def is_running(self) -> bool:
        return self._read_live_pid(self._started_pid) is not None

    def _read_live_pid(self, pid_file: Path) -> int | None:
        """Return the pid from the file.

        Return None if that process has exited, or if the pid now belongs to another program.
        """
        try:
            pid = int(pid_file.read_text())
        except OSError, ValueError:
            return None
        return pid if self._has_own_config(pid) else None

    def _has_own_config(self, pid: int) -> bool:
        try:
            arguments = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        except OSError:
            return False
        return (b"--use-file", os.fsencode(self._config)) in pairwise(arguments)

    async def start_or_reload(self, config: str) -> None:
        """Start keepalived with `config`, or reload it if its configuration differs. A reload moves no address.

        Raises KeepalivedError or OSError, in which case a running keepalived continues unchanged.
        """
        if self.is_running() and self._config.read_text() == config:
            return
        program, new = find_keepalived_executable(), self._config.with_suffix(".new")
        write_private_file(new, config)
        await _check_config(program, new)
        new.replace(self._config)
        if (pid := self._read_live_pid(self._started_pid)) is not None:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGHUP)
                return
        await self._start(program)

    def _restore_pid_files(self) -> None:
        """Record the processes of a keepalived whose pid files were deleted, so that `stop` finds them."""
        pids = [pid for pid in psutil.pids() if self._has_own_config(pid)]
        for path, pid in zip((self._started_pid, self._child_pid), pids, strict=False):
            path.write_text(str(pid))

    async def _start(self, program: str) -> None:
        if not self._started_pid.exists():
            await trio.to_thread.run_sync(self._restore_pid_files)
        await self.stop()
        command = [program, "--vrrp", "--dont-fork", "--log-console", "--no-syslog", "--use-file", str(self._config)]
        command += ["--pid", str(self._parent_pid), "--vrrp_pid", str(self._child_pid)]
        with self._messages.open("ab") as messages:
            # The shell exits immediately, which detaches keepalived from the daemon. With the daemon's environment,
            # keepalived would send systemd notifications in the daemon's name.
            await trio.run_process(
                ["/bin/sh", "-c", _START, "sh", str(self._started_pid), *command],
                stdin=subprocess.DEVNULL,
                stdout=messages,
                stderr=messages,
                env={"PATH": f"{_PATH}:/usr/bin:/bin"},
                cwd="/",
                start_new_session=True,
            )
        # Until the child exists, the reload signal would terminate the parent.
        with trio.move_on_after(_TIMEOUT_S):
            while self._read_live_pid(self._child_pid) is None:  # noqa: ASYNC110 - another process starts
                await trio.sleep(_POLL_S)
            return
        await self.stop()
        raise KeepalivedError(f"keepalived does not start: {_quote_last_log_lines(self._messages.read_bytes())}")

    async def stop(self) -> None:
        """Stop keepalived, which gives up its addresses and notifies the other candidates."""
        pid_files = (self._started_pid, self._child_pid)
        for ending in (signal.SIGTERM, signal.SIGKILL):
            for pid in filter(None, map(self._read_live_pid, pid_files)):
                with suppress(ProcessLookupError):
                    os.kill(pid, ending)
            with trio.move_on_after(_TIMEOUT_S):
                while any(map(self._read_live_pid, pid_files)):  # noqa: ASYNC110 - another process ends
                    await trio.sleep(_POLL_S)
        # keepalived refuses to start if any process has the pid in its pid file.
        for path in (*pid_files, self._parent_pid):
            path.unlink(missing_ok=True)

    def truncate_log(self) -> None:
        """Truncate keepalived's log file if it has grown too large."""
        with suppress(FileNotFoundError):
            if self._messages.stat().st_size > _MAX_MESSAGES_BYTES:
                os.truncate(self._messages, 0)


def _quote_last_log_lines(messages: bytes) -> str:
    return "; ".join(line.strip() for line in messages.decode(errors="replace").strip().splitlines()[-3:])
