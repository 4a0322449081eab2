"""Moments by a mirror's own clocks, from which it tells the age of its data.

No time of another machine is ever compared with them, so skewed clocks do not matter. The mirror hands a stamp to the
writer, and the writer returns it with a round that it has taken after the stamp arrived. The round's data is then at
least as new as the stamp, however long either message was under way.
"""

from __future__ import annotations

import time
from functools import cache
from pathlib import Path

from msgspec import Struct

UNKNOWN_AGE_S = 1e9
"""Above every `max_loss`, and yet a number that JSON can carry."""
_SLOWEST_RATE = 0.99
"""The rate of the mirror's clock is at least this share of the writer's. NTP slews a clock by 0.05 % at most."""


class Stamp(Struct, frozen=True, array_like=True):
    """One moment: the kernel's id of the boot, the seconds since that boot with suspensions, and Unix seconds."""

    boot_id: str
    boot_s: float
    wall_s: float


def read_stamp() -> Stamp:
    """Return the present moment."""
    return Stamp(_read_boot_id(), time.clock_gettime(time.CLOCK_BOOTTIME), time.time())


def advance(stamp: Stamp, writer_s: float) -> Stamp:
    """Return a moment that is no later than `writer_s` seconds of the writer's clock after `stamp`."""
    passed_s = writer_s * _SLOWEST_RATE
    return Stamp(stamp.boot_id, stamp.boot_s + passed_s, stamp.wall_s + passed_s)


def measure_age(stamp: Stamp, now: Stamp) -> float:
    """Return the seconds from `stamp` to `now`, or more. UNKNOWN_AGE_S if the clocks cannot tell.

    The wall clock may be set back, and the boot's clock stands still in a paused virtual machine, so the larger of
    the two counts. Only the wall clock spans a reboot.
    """
    by_wall_s = now.wall_s - stamp.wall_s
    if stamp.boot_id == now.boot_id:
        return max(now.boot_s - stamp.boot_s, by_wall_s, 0.0)
    # A wall clock that shows less time than has passed since the boot was set back, as on machines without a battery.
    return by_wall_s if by_wall_s > now.boot_s else UNKNOWN_AGE_S


@cache
def _read_boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
