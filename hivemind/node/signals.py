"""The daemon's signal handling: SIGTERM and SIGINT stop it, and SIGHUP reloads its settings."""

import os
import signal
from collections.abc import Callable

import structlog
import trio

from hivemind.config import ConfigError, DaemonConfig
from hivemind.observability.logging_setup import LevelFilter
from hivemind.settings import FIRST_START_SETTINGS

log = structlog.get_logger()


class SettingsReload:
    """Reloads the settings on SIGHUP.

    A new log level takes effect immediately. All other changes need a restart, and their names are logged. Certificate
    files need no signal, because `api_server/tls.py` watches them.
    """

    def __init__(self, config: DaemonConfig, read: Callable[[], DaemonConfig], threshold: LevelFilter) -> None:
        self._config = config
        self._read = read
        self._threshold = threshold

    def __call__(self) -> None:
        try:
            config = self._read()
        except ConfigError as error:
            log.error("settings_not_reread", reason=str(error))
            return
        self._threshold.level = config.log_level
        followed = {"log_level", "first_start", "is_address_automatic", *FIRST_START_SETTINGS}
        waiting = [
            name
            for name in DaemonConfig.__struct_fields__
            if name not in followed and getattr(config, name) != getattr(self._config, name)
        ]
        log.info("settings_reread", log_level=config.log_level, need_a_restart=", ".join(waiting))


async def handle_signals(
    stop: trio.Event,
    scope: trio.CancelScope,
    reload: Callable[[], None],
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Handle signals: the first SIGTERM or SIGINT sets `stop`, and the second cancels `scope`.

    SIGHUP normally calls `reload`. If it arrives because the daemon's terminal was closed, it stops the daemon instead,
    unless the daemon was started with nohup(1).
    """
    heeded = [signal.SIGTERM, signal.SIGINT]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        heeded.append(signal.SIGHUP)
    in_terminal = _has_terminal()
    with trio.open_signal_receiver(*heeded) as signals:
        task_status.started()
        async for number in signals:
            if number == signal.SIGHUP and not (in_terminal and not _has_terminal()):
                reload()
            elif stop.is_set():
                scope.cancel()
                return
            else:
                log.info("stopping", signal=signal.Signals(number).name)
                stop.set()


def _has_terminal() -> bool:
    """Return whether this process has a controlling terminal that is still open."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True
