"""The daemon's signals: SIGTERM and SIGINT stop it, SIGHUP makes it read its settings again."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

import structlog
import trio

from hivemind.config import ConfigError, DaemonConfig
from hivemind.observability.logs import Threshold
from hivemind.settings import FIRST_START

log = structlog.get_logger()


class SettingsReload:
    """Reads the settings again at SIGHUP. A new log level takes effect at once; all other changes need a restart, and
    are logged by name.

    Certificate files need no signal: `api_server/tls.py` follows their changes.
    """

    def __init__(self, config: DaemonConfig, read: Callable[[], DaemonConfig], threshold: Threshold) -> None:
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
        followed = {"log_level", "first_start", "is_address_automatic", *FIRST_START}
        waiting = [
            name
            for name in DaemonConfig.__struct_fields__
            if name not in followed and getattr(config, name) != getattr(self._config, name)
        ]
        log.info("settings_reread", log_level=config.log_level, need_a_restart=", ".join(waiting))


async def watch(
    stop: trio.Event,
    scope: trio.CancelScope,
    reload: Callable[[], None],
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """The first SIGTERM or SIGINT sets `stop`, the second cancels `scope`.

    SIGHUP also arrives when the terminal is closed. Then it stops a daemon that was started there, unless by nohup(1).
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
    """Whether this process has a controlling terminal, and that is open."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True
