"""Stores the last trusted time and the clock's jumps on disk, so that the next daemon can detect a new jump."""

from pathlib import Path

import msgspec
import structlog
import trio

from consensus import atomic_files
from consensus.clock import LEAP_S, UNTRUSTED_CLOCK_POLL_S, Clock, StoredClockState

log = structlog.get_logger()

FILE = "last-time.json"
PERIOD_S = LEAP_S / 3


def load(data_dir: Path) -> StoredClockState | None:
    """Return the stored clock record, or None if the file is missing or unreadable."""
    try:
        stored: StoredClockState | float = msgspec.json.decode(
            (data_dir / FILE).read_bytes(), type=StoredClockState | float
        )
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.warning("last_time_unreadable", reason=str(error))
        return None
    # Version 0.7.0 stored only the time.
    return stored if isinstance(stored, StoredClockState) else StoredClockState(stored)


async def save(data_dir: Path, clock: Clock) -> None:
    """Write the clock's record to disk. Errors are only logged, because an older time merely delays expiries."""
    try:
        await trio.to_thread.run_sync(atomic_files.write, data_dir / FILE, msgspec.json.encode(clock.make_record()))
    except OSError as error:
        log.info("last_time_not_kept", reason=str(error))


async def save_periodically(data_dir: Path, clock: Clock) -> None:
    """Save the clock's record periodically, and soon after a jump or a change in trust. Runs until cancelled."""

    def summarize() -> object:
        return clock.has_unconfirmed_jump, clock.read().is_rejected, clock.steps

    while True:
        saved, due_s = summarize(), trio.current_time() + PERIOD_S
        await save(data_dir, clock)
        while trio.current_time() < due_s and summarize() == saved:  # noqa: ASYNC110 - threads change the clock, too
            await trio.sleep(UNTRUSTED_CLOCK_POLL_S)
