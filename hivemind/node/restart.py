"""Restarts the daemon with `exec`. The PID is kept, so this works with or without a service manager."""

import os
import sys
from collections.abc import Callable
from typing import NoReturn

import psutil
import structlog
import trio

from hivemind.config import ConfigError, DaemonConfig
from runtime.supervision.problems import record_problem

log = structlog.get_logger()

_ORIGINAL_ADDRESS = "_HIVEMIND_ORIGINAL_ADDRESS"
_REAP_S = 1.0


class DaemonRestarter:
    """Lets the daemon request its own restart. Create this before the daemon starts any child process.

    Attributes:
        requested: set when the daemon should stop so that `exec_new_daemon` can be called.
        original_address: the address that this process advertised before its first restart.
    """

    def __init__(self, config: DaemonConfig, read_settings: Callable[[], DaemonConfig]) -> None:
        self.requested = trio.Event()
        inherited = os.environ.pop(_ORIGINAL_ADDRESS, None)
        self.original_address = inherited or config.advertise
        self._children = [child.pid for child in psutil.Process().children()] if inherited else []
        self._read_settings = read_settings

    def request(self) -> None:
        """Request a restart, unless the settings have become invalid and would keep the new daemon from starting."""
        try:
            self._read_settings()
        except ConfigError as error:
            log.error("daemon_not_restarted", reason=str(error))
            record_problem("daemon_not_restarted", str(error))
        else:
            self.requested.set()

    def exec_new_daemon(self) -> NoReturn:
        """Replace this process with a new daemon that has the same arguments. Raises OSError."""
        sys.stdout.flush()
        sys.stderr.flush()
        environment = os.environ | {_ORIGINAL_ADDRESS: self.original_address}
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)

    async def reap_inherited_children(self) -> None:
        """Reap the child processes inherited across `exec` as they exit. After an ordinary restart, init does this."""
        while self._children:
            self._children = [pid for pid in self._children if not _reap_child_if_exited(pid)]
            await trio.sleep(_REAP_S)


def _reap_child_if_exited(pid: int) -> bool:
    """Reap the child process if it has exited, and return whether it is gone."""
    try:
        return os.waitpid(pid, os.WNOHANG)[0] == pid
    except ChildProcessError:
        return True
