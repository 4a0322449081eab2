"""The process of HAProxy: a master that outlives the daemon, and its workers.

A reload begins new workers, which get the open sockets, and lets the old ones finish their requests. It also starts the
program again, so that a new version takes over. Source: management manual of HAProxy 2.6, §4 and §9.4.
"""

from __future__ import annotations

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

import structlog
import trio
from msgspec import Struct

from runtime import oom_scores

log = structlog.get_logger()

USER = "haproxy"
"""Packages of HAProxy create this user for its workers."""
_LOG_BLOCKS = 262_144
"""The largest file that HAProxy writes, in blocks of `ulimit`: 128 MB. The daemon keeps the log much shorter."""
_START = 'trap "" XFSZ; ulimit -f "$0"; pid=$1; shift; "$@" & echo $! >"$pid"'
SHARED_POOLS = "-dMglobal"
"""A thread caches only a few buffers of this proxy's size, and would get the others from malloc for each request."""
_MASTER = re.compile(r"^(\d+)\s+master\s+(\d+)(?:\s+\[failed: (\d+)\])?", re.MULTILINE)
_WORKER = re.compile(r"^(\d+)\s+worker\s+(\d+)", re.MULTILINE)
_NAME_AND_STATE = re.compile(r"\((.*)\) (\S)")
"""In /proc/PID/stat: proc_pid_stat(5)."""
_MAX_ERRORS_BYTES = 1 << 20
_START_TIMEOUT_S = 20.0
_COMMAND_TIMEOUT_S = 10.0
_POLL_S = 0.02
_MAX_CONNECTIONS = 20_000
_OWN_FILES = 200
"""Files that HAProxy opens beside two for each connection."""


class ProxyError(Exception):
    """HAProxy does not start, or refuses a command. The text is its own, if it gave one."""


class ConfigRefused(ProxyError):
    """HAProxy finds an error in a configuration."""


class ProxyMissing(ProxyError):
    """HAProxy is not installed."""


class Processes(Struct, frozen=True):
    """The master, how often it was reloaded, whether the last time failed, and its workers, the newest first."""

    master: int
    reloads: int
    failed: bool
    workers: tuple[int, ...]


def find_program() -> str:
    """The path of HAProxy. Raises ProxyMissing."""
    path = shutil.which("haproxy", path=f"{os.environ.get('PATH', '')}:/usr/local/sbin:/usr/sbin")
    if path is None:
        raise ProxyMissing("haproxy is not installed: apt-get install haproxy, or the package of your system")
    return path


def worker_user() -> tuple[str, str] | None:
    """The user and group for the workers; None if they keep those of the daemon."""
    if os.geteuid() != 0:
        return None
    try:
        return USER, grp.getgrgid(pwd.getpwnam(USER).pw_gid).gr_name
    except KeyError:
        return None


def max_connections() -> int:
    """As many as the limit of open files allows."""
    return min(_MAX_CONNECTIONS, (resource.getrlimit(resource.RLIMIT_NOFILE)[1] - _OWN_FILES) // 2)


class Haproxy:
    """Starts, reloads and stops this node's HAProxy.

    Args:
        folder: in memory, for the configuration and the socket of the master.
        requests: the file of the access log, to which HAProxy appends.
    """

    def __init__(self, folder: Path, requests: Path) -> None:
        self._folder = folder
        self._requests = requests
        self._socket = folder / "master.sock"
        self._errors = folder / "errors"

    @property
    def config_path(self) -> Path:
        return self._folder / "haproxy.cfg"

    @property
    def pid_file(self) -> Path:
        return self._folder / "pid"

    def is_alive(self) -> bool:
        return self._pid() is not None

    async def processes(self) -> Processes | None:
        """None if HAProxy does not run. While it starts again for a reload, this waits for it. Raises ProxyError."""
        with trio.move_on_after(_COMMAND_TIMEOUT_S):
            while True:
                try:
                    answer = await self.ask("show proc")
                except ProxyError:
                    answer = ""
                if (master := _MASTER.search(answer)) is not None:
                    return _processes(master, answer)
                if self._pid() is None:
                    return None
                await trio.sleep(_POLL_S)
        raise ProxyError("haproxy is running, but does not respond")

    def _pid(self) -> int | None:
        """The process that was started last, if it is still there."""
        try:
            pid = int(self.pid_file.read_text())
            name, state = _NAME_AND_STATE.findall(Path(f"/proc/{pid}/stat").read_text())[0]
        except (OSError, ValueError, IndexError):
            return None
        return pid if name in ("haproxy", "sh") and state != "Z" else None

    def find_log(self) -> Path | None:
        """Return the access log of the running HAProxy, as the kernel names it now; None if none runs."""
        with suppress(OSError):
            return None if (pid := self._pid()) is None else Path(f"/proc/{pid}/fd/1").readlink()
        return None

    def is_outdated(self) -> bool:
        """Whether the program was replaced since HAProxy started, as by an update of its package."""
        try:
            return os.readlink(f"/proc/{self._pid()}/exe").endswith(" (deleted)")
        except OSError:
            return False

    async def ask(self, command: str) -> str:
        """The answer of the master, or with `@1` before the command that of the newest worker. Raises ProxyError."""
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
        """Start HAProxy with `config`, or reload it, and return when it serves.

        Raises ProxyError. Then it goes on as before.
        """
        program = find_program()
        (await self.check(config)).replace(self.config_path)
        before = await self.processes()
        if before is None:
            await self._start(program)
        else:
            # HAProxy inherits the daemon's protection, but an older version may have started it.
            oom_scores.protect(before.master)
            await self._reload(before)

    async def check(self, config: str) -> Path:
        """Have HAProxy check `config`, and return its file. Raises ConfigRefused, or another ProxyError."""
        new = self.config_path.with_suffix(".new")
        await trio.to_thread.run_sync(write_private, new, config)
        checked = await trio.run_process(
            [find_program(), "-c", "-f", str(new)], capture_stdout=True, capture_stderr=True, check=False
        )
        if checked.returncode == 1 and (problem := _problem(checked.stderr)):
            raise ConfigRefused(problem.replace(f"{self._folder}/", ""))
        if checked.returncode:
            raise ProxyError(f"haproxy -c exited with status {checked.returncode}")
        return new

    async def save(self, config: str) -> None:
        """Keep `config`, which the running workers have already, for the next reload."""
        await trio.to_thread.run_sync(write_private, self.config_path, config)

    def limit_messages(self) -> None:
        """Empty the file with HAProxy's messages if it is long. It gets a line for each server that comes or goes, and
        for each request that `body_limit` ends."""
        with suppress(FileNotFoundError):
            if self._errors.stat().st_size > _MAX_ERRORS_BYTES:
                os.truncate(self._errors, 0)

    async def _start(self, program: str) -> None:
        place = self._requests.parent
        place.mkdir(exist_ok=True)
        master = f"{self._socket},mode,600,level,admin"
        command = [program, SHARED_POOLS, "-W", "-S", master, "-C", str(place), "-f", str(self.config_path)]
        self._errors.unlink(missing_ok=True)
        with self._requests.open("ab") as requests, self._errors.open("ab") as messages:
            # The shell ends at once, so that HAProxy is nobody's child and outlives the daemon.
            await trio.run_process(
                ["/bin/sh", "-c", _START, str(_LOG_BLOCKS), str(self.pid_file), *command],
                stdin=subprocess.DEVNULL,
                stdout=requests,
                stderr=messages,
                start_new_session=True,
                restore_signals=False,
            )
        with trio.move_on_after(_START_TIMEOUT_S):
            while self._pid() is not None:
                if await self._has_serving_worker():
                    return
                await trio.sleep(_POLL_S)
        # Left running, it would hold ports that the caller takes for another program's.
        await self.stop(at_once=True)
        raise ProxyError(_problem(self._errors.read_bytes()) or "haproxy does not start")

    async def _has_serving_worker(self) -> bool:
        """From HAProxy 3.1 on, a worker is listed before it has read the configuration and opened its ports."""
        try:
            return "Pid:" in await self.ask("@1 show info")
        except ProxyError:
            return False

    async def _reload(self, before: Processes) -> None:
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
        raise ProxyError(_problem(self._errors.read_bytes()) or "haproxy could not be reloaded")

    async def stop(self, *, at_once: bool = False) -> None:
        """End HAProxy: after its present requests, or at once."""
        pid = self._pid()
        if pid is None:
            return
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM if at_once else signal.SIGUSR1)
        if at_once:
            with trio.move_on_after(_START_TIMEOUT_S):
                while self._pid() is not None:  # noqa: ASYNC110 - another process ends
                    await trio.sleep(_POLL_S)


def _processes(master: re.Match[str], answer: str) -> Processes:
    workers = sorted((int(reloads), -int(pid)) for pid, reloads in _WORKER.findall(answer))
    return Processes(
        master=int(master[1]),
        reloads=int(master[2]),
        failed=bool(int(master[3] or 0)),
        workers=tuple(-pid for _, pid in workers),
    )


def write_private(path: Path, text: str) -> None:
    """Replace the content of a file that only this user may read."""
    new = path.with_name(f".{path.name}")
    new.unlink(missing_ok=True)
    with open(new, "w", encoding="utf-8", errors="surrogateescape", opener=_private) as file:
        file.write(text)
    new.replace(path)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_EXCL, 0o600)


def _problem(messages: bytes) -> str:
    """The errors among HAProxy's messages, without process ids."""
    lines = messages.decode(errors="replace").splitlines()
    alerts = [re.sub(r"^\[ALERT\]\s+\(\d+\) : ", "", line).strip() for line in lines if line.startswith("[ALERT]")]
    return "; ".join(alerts[-3:])
