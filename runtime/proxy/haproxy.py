"""Manages the HAProxy processes: a master that outlives the daemon, and its workers.

A reload starts new workers, which inherit the open sockets, and lets the old workers finish their requests. It also
re-executes the binary, so a newly installed version takes over. Source: management manual of HAProxy 2.6, §4 and §9.4.
"""

import grp
import os
import pwd
import re
import resource
import shutil
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import psutil
import structlog
import trio
from msgspec import Struct

from runtime import oom_scores

log = structlog.get_logger()

USER = "haproxy"
"""The user that HAProxy's packages create for the workers."""
_LOG_BLOCKS = 262_144
"""Size limit for files that HAProxy writes, in `ulimit` blocks (128 MB). The daemon keeps the log much smaller."""
_START = 'trap "" XFSZ; ulimit -f "$0"; pid=$1; shift; "$@" & echo $! >"$pid"'
SHARED_POOLS = "-dMglobal"
"""Enables shared buffer pools. At this buffer size a thread caches only a few buffers, and would otherwise call malloc
for the rest on each request.
"""
_MASTER = re.compile(r"^(\d+)\s+master\s+(\d+)(?:\s+\[failed: (\d+)\])?", re.MULTILINE)
_WORKER = re.compile(r"^(\d+)\s+worker\s+(\d+)", re.MULTILINE)
_NAME_AND_STATE = re.compile(r"\((.*)\) (\S)")
"""Matches the process name and state in /proc/PID/stat; see proc_pid_stat(5)."""
_MAX_ERRORS_BYTES = 1 << 20
_START_TIMEOUT_S = 20.0
_COMMAND_TIMEOUT_S = 10.0
_POLL_S = 0.02
_MAX_CONNECTIONS = 20_000
_RESERVED_FDS = 200
"""File descriptors that HAProxy needs in addition to two per connection."""


class ProxyError(Exception):
    """HAProxy failed to start or rejected a command. The message is HAProxy's own, if it gave one."""


class ConfigRefused(ProxyError):
    """HAProxy rejected a configuration as invalid."""


class ProxyMissing(ProxyError):
    """HAProxy is not installed."""


class HaproxyProcesses(Struct, frozen=True):
    """HAProxy's master PID, reload count, whether the last reload failed, and worker PIDs (newest first)."""

    master: int
    reloads: int
    failed: bool
    workers: tuple[int, ...]


def find_haproxy_binary() -> str:
    """Return the path of the HAProxy binary. Raises ProxyMissing if it is not installed."""
    path = shutil.which("haproxy", path=f"{os.environ.get('PATH', '')}:/usr/local/sbin:/usr/sbin")
    if path is None:
        raise ProxyMissing("haproxy is not installed: apt-get install haproxy, or the package of your system")
    return path


def worker_user() -> tuple[str, str] | None:
    """Return the user and group to run the workers as, or None to keep the daemon's."""
    if os.geteuid() != 0:
        return None
    try:
        return USER, grp.getgrgid(pwd.getpwnam(USER).pw_gid).gr_name
    except KeyError:
        return None


def max_connections() -> int:
    """Return the connection limit for HAProxy, reduced if necessary to fit the open file limit."""
    return min(_MAX_CONNECTIONS, (resource.getrlimit(resource.RLIMIT_NOFILE)[1] - _RESERVED_FDS) // 2)


class Haproxy:
    """Starts, reloads and stops this node's HAProxy.

    Args:
        folder: an in-memory directory for the configuration and the master socket.
        requests: the access log file, to which HAProxy appends.
    """

    def __init__(self, folder: Path, requests: Path) -> None:
        self._folder = folder
        self._requests = requests
        self._socket = folder / "master.sock"
        self._errors = folder / "errors"
        self._may_have_orphans = True
        """False from a search that found no orphan until the next start. Saves searches on nodes without domains."""

    @property
    def config_path(self) -> Path:
        return self._folder / "haproxy.cfg"

    @property
    def pid_file(self) -> Path:
        return self._folder / "pid"

    def is_alive(self) -> bool:
        return self._read_master_pid() is not None

    async def processes(self) -> HaproxyProcesses | None:
        """Return HAProxy's processes, or None if it is not running.

        Waits while HAProxy re-executes itself for a reload. Raises ProxyError if it does not respond.
        """
        with trio.move_on_after(_COMMAND_TIMEOUT_S):
            while True:
                try:
                    answer = await self.ask("show proc")
                except ProxyError:
                    answer = ""
                if (master := _MASTER.search(answer)) is not None:
                    return _parse_processes(master, answer)
                if self._read_master_pid() is None:
                    return None
                await trio.sleep(_POLL_S)
        raise ProxyError("haproxy is running, but does not respond")

    def _read_master_pid(self) -> int | None:
        """Return the PID of the most recently started master, or None if it has exited.

        Another process may have the PID by now, even another HAProxy, so its arguments must name this configuration.
        """
        try:
            pid = int(self.pid_file.read_text())
            name, state = _NAME_AND_STATE.findall(Path(f"/proc/{pid}/stat").read_text())[0]
            arguments = Path(f"/proc/{pid}/cmdline").read_bytes()
        except OSError, ValueError, IndexError:
            return None
        # A process has no arguments during `exec`, which the master calls at each reload.
        is_own = not arguments or os.fsencode(self.config_path) in arguments
        return pid if is_own and name in ("haproxy", "sh") and state != "Z" else None

    async def find_orphans(self) -> list[psutil.Process]:
        """Return the HAProxy processes of this node that still run although the PID file was deleted.

        They hold the ports, and cannot be reloaded without the master socket.
        """
        if not self._may_have_orphans or self.pid_file.exists():
            return []
        orphans = await trio.to_thread.run_sync(_list_masters, self.config_path)
        self._may_have_orphans = bool(orphans)
        return orphans

    async def stop_orphans(self) -> bool:
        """Stop the processes of `find_orphans`, and wait for them to exit. Return whether there were any."""
        orphans = await self.find_orphans()
        for process in orphans:
            with suppress(psutil.NoSuchProcess):
                process.terminate()
        with trio.move_on_after(_START_TIMEOUT_S):
            while any(map(_is_running, orphans)):  # noqa: ASYNC110 - another process ends
                await trio.sleep(_POLL_S)
        return bool(orphans)

    def find_access_log_path(self) -> Path | None:
        """Return the current path of the running HAProxy's access log, read from /proc, or None if not running."""
        with suppress(OSError):
            return None if (pid := self._read_master_pid()) is None else Path(f"/proc/{pid}/fd/1").readlink()
        return None

    def is_outdated(self) -> bool:
        """Return whether the binary was replaced since HAProxy started, for example by a package update."""
        try:
            return os.readlink(f"/proc/{self._read_master_pid()}/exe").endswith(" (deleted)")
        except OSError:
            return False

    async def ask(self, command: str) -> str:
        """Send a command to the master socket and return the response. Raises ProxyError.

        Prefix the command with `@1` to address the newest worker.
        """
        try:
            with trio.fail_after(_COMMAND_TIMEOUT_S):
                async with await trio.open_unix_socket(str(self._socket)) as stream:
                    await stream.send_all(f"{command}\n".encode())
                    await stream.send_eof()
                    return b"".join([part async for part in stream]).decode(errors="replace").strip()
        except trio.TooSlowError as error:
            raise ProxyError(f"haproxy does not respond within {_COMMAND_TIMEOUT_S:g} s") from error
        except (OSError, trio.BrokenResourceError) as error:
            raise ProxyError(f"haproxy does not respond: {error}") from error

    async def use(self, config: str) -> None:
        """Start or reload HAProxy with `config`, and wait until it is serving.

        Raises ProxyError on failure, in which case a running HAProxy keeps its old configuration.
        """
        program = find_haproxy_binary()
        (await self.validate_config(config)).replace(self.config_path)
        before = await self.processes()
        if before is None:
            await self._start(program)
        else:
            # HAProxy inherits the daemon's OOM protection, but an older daemon version may have started it.
            oom_scores.protect(before.master)
            await self._reload(before)

    async def validate_config(self, config: str) -> Path:
        """Validate `config` with `haproxy -c`, and return the file it was written to.

        Raises ConfigRefused if the configuration is invalid, or another ProxyError.
        """
        new = self.config_path.with_suffix(".new")
        await trio.to_thread.run_sync(write_private_file, new, config)
        checked = await trio.run_process(
            [find_haproxy_binary(), "-c", "-f", str(new)], capture_stdout=True, capture_stderr=True, check=False
        )
        if checked.returncode == 1 and (problem := _extract_alerts(checked.stderr)):
            raise ConfigRefused(problem.replace(f"{self._folder}/", ""))
        if checked.returncode:
            raise ProxyError(f"haproxy -c exited with status {checked.returncode}")
        return new

    async def save_config(self, config: str) -> None:
        """Write `config` to disk for the next reload. The running workers must already reflect it."""
        await trio.to_thread.run_sync(write_private_file, self.config_path, config)

    def truncate_error_log(self) -> None:
        """Truncate HAProxy's message file if it has grown too large.

        The file gains a line for each added or removed server, and for each request that `body_limit` aborts.
        """
        with suppress(FileNotFoundError):
            if self._errors.stat().st_size > _MAX_ERRORS_BYTES:
                os.truncate(self._errors, 0)

    async def _start(self, program: str) -> None:
        place = self._requests.parent
        place.mkdir(exist_ok=True)
        master = f"{self._socket},mode,600,level,admin"
        command = [program, SHARED_POOLS, "-W", "-S", master, "-C", str(place), "-f", str(self.config_path)]
        self._errors.unlink(missing_ok=True)
        self._may_have_orphans = True
        with self._requests.open("ab") as requests, self._errors.open("ab") as messages:
            # The shell exits immediately, so that HAProxy is detached and outlives the daemon.
            await trio.run_process(
                ["/bin/sh", "-c", _START, str(_LOG_BLOCKS), str(self.pid_file), *command],
                stdin=subprocess.DEVNULL,
                stdout=requests,
                stderr=messages,
                start_new_session=True,
                restore_signals=False,
            )
        with trio.move_on_after(_START_TIMEOUT_S):
            while self._read_master_pid() is not None:
                if await self._has_serving_worker():
                    return
                await trio.sleep(_POLL_S)
        # If left running, HAProxy would hold ports that the caller would attribute to another program.
        await self.stop(at_once=True)
        raise ProxyError(_extract_alerts(self._errors.read_bytes()) or "haproxy does not start")

    async def _has_serving_worker(self) -> bool:
        """Return whether a worker is ready to serve.

        Since HAProxy 3.1, a worker is listed before it has read the configuration and opened its ports.
        """
        try:
            return "Pid:" in await self.ask("@1 show info")
        except ProxyError:
            return False

    async def _reload(self, before: HaproxyProcesses) -> None:
        await self.ask("reload")
        with trio.move_on_after(_START_TIMEOUT_S):
            while True:
                now = await self.processes()
                if now is not None and now.reloads > before.reloads:
                    if now.failed:
                        break
                    if now.workers and now.workers[0] not in before.workers:
                        return
                await trio.sleep(_POLL_S)
        raise ProxyError(_extract_alerts(self._errors.read_bytes()) or "haproxy could not be reloaded")

    async def stop(self, *, at_once: bool = False) -> None:
        """Stop HAProxy gracefully after its current requests, or immediately if `at_once` is true."""
        pid = self._read_master_pid()
        if pid is None:
            return
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM if at_once else signal.SIGUSR1)
        if at_once:
            with trio.move_on_after(_START_TIMEOUT_S):
                while self._read_master_pid() is not None:  # noqa: ASYNC110 - another process ends
                    await trio.sleep(_POLL_S)


def _list_masters(config_path: Path) -> list[psutil.Process]:
    """Return this user's HAProxy masters for `config_path`, and their workers if those run as the same user.

    The path names the cluster and the node, so no other HAProxy on the machine has it.
    """
    masters = []
    for pid in psutil.pids():
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
            process = psutil.Process(pid)
            is_candidate = process.name() == "haproxy" and process.uids().real == os.getuid()
            if is_candidate and {"-W", str(config_path)}.issubset(process.cmdline()):
                masters.append(process)
    return masters


def _is_running(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def _parse_processes(master: re.Match[str], answer: str) -> HaproxyProcesses:
    workers = sorted((int(reloads), -int(pid)) for pid, reloads in _WORKER.findall(answer))
    return HaproxyProcesses(
        master=int(master[1]),
        reloads=int(master[2]),
        failed=bool(int(master[3] or 0)),
        workers=tuple(-pid for _, pid in workers),
    )


def write_private_file(path: Path, text: str) -> None:
    """Atomically write `text` to a file that only the current user can read."""
    new = path.with_name(f".{path.name}")
    new.unlink(missing_ok=True)
    with open(new, "w", encoding="utf-8", errors="surrogateescape", opener=_open_private) as file:
        file.write(text)
    new.replace(path)


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_EXCL, 0o600)


def _extract_alerts(messages: bytes) -> str:
    """Return the last three alerts in HAProxy's output, without process IDs."""
    lines = messages.decode(errors="replace").splitlines()
    alerts = [re.sub(r"^\[ALERT\]\s+\(\d+\) : ", "", line).strip() for line in lines if line.startswith("[ALERT]")]
    return "; ".join(alerts[-3:])
