"""The new daemon's part in upgrading a machine: send heartbeats to show that it has rejoined its cluster.

Without them, the watcher process rolls the machine back to the previous version.
"""

import itertools
import os
from collections.abc import Callable
from pathlib import Path

import structlog
import trio

from hivemind.installation import watcher

log = structlog.get_logger()

_HEARTBEAT_INTERVAL_S = 1.0


def is_on_trial(home: Path | None) -> bool:
    """Return whether the version in `home` is newly installed and not confirmed yet, and so may be rolled back."""
    if home is None:
        return False
    try:
        record = watcher.read_record(home.parent)
    except watcher.SwapError as error:
        # The watcher cannot read the record either, so it will not roll back.
        log.warning("swap_unreadable", reason=str(error))
        return False
    return record is not None and not record.is_final and record.new == home.name


async def send_heartbeats(home: Path, is_member: Callable[[], bool]) -> None:
    """Write a heartbeat every second while `is_member` returns True, until the trial ends. Raises OSError."""
    for count in itertools.count():
        if not await trio.to_thread.run_sync(is_on_trial, home):
            return
        if is_member():
            await trio.Path(home.parent / watcher.HEARTBEAT).write_text(f"{os.getpid()} {count}")
        await trio.sleep(_HEARTBEAT_INTERVAL_S)
