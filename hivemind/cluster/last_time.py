"""Keeps the last credible time on disk, by which the next daemon notices that its clock has jumped."""

from __future__ import annotations

from pathlib import Path

import msgspec
import structlog
import trio

from consensus import durable
from consensus.clock import DOUBTED_PAUSE_S, LEAP_S, Clock

log = structlog.get_logger()

FILE = "last-time.json"
PERIOD_S = LEAP_S / 3


def load(data_dir: Path) -> float | None:
    """Return the Unix time; None if the file is missing or cannot be read."""
    try:
        time_s = msgspec.json.decode((data_dir / FILE).read_bytes(), type=float)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.warning("last_time_unreadable", reason=str(error))
        return None
    return time_s


async def save(data_dir: Path, clock: Clock) -> None:
    """Write the time, unless it is in doubt. An error is only logged: an older time just delays expiries."""
    if clock.is_doubted:
        return
    try:
        await trio.to_thread.run_sync(durable.write, data_dir / FILE, msgspec.json.encode(clock.now_s()))
    except OSError as error:
        log.info("last_time_not_kept", reason=str(error))


async def keep(data_dir: Path, clock: Clock) -> None:
    """Run until cancelled."""
    while True:
        await save(data_dir, clock)
        await trio.sleep(DOUBTED_PAUSE_S if clock.is_doubted else PERIOD_S)
