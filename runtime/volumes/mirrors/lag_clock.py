"""Mirror-local timestamps for measuring replication lag.

A stamp is never compared with another machine's time, so clock skew does not matter. The mirror sends a stamp to the
writer, which returns it with snapshots that it took after the stamp arrived. Their data is then at least as new as the
stamp, however long either message was in transit.
"""

import time
from functools import cache
from pathlib import Path

from msgspec import Struct

UNKNOWN_AGE_S = 1e9
"""The age reported when it is unknown. It exceeds every `max_loss`, yet is a finite number that JSON can carry."""
_SLOWEST_RATE = 0.99
"""Lower bound on the mirror's clock rate relative to the writer's. NTP slews a clock by at most 0.05 %."""


class Stamp(Struct, frozen=True, array_like=True):
    """A local timestamp: the kernel's boot ID, the seconds since boot (including suspend), and Unix seconds."""

    boot_id: str
    boot_s: float
    wall_s: float


def read_stamp() -> Stamp:
    """Return a stamp for the current time."""
    return Stamp(_read_boot_id(), time.clock_gettime(time.CLOCK_BOOTTIME), time.time())


def advance_stamp(stamp: Stamp, writer_s: float) -> Stamp:
    """Return `stamp` advanced by `writer_s` seconds of the writer's clock, reduced slightly to allow for drift."""
    passed_s = writer_s * _SLOWEST_RATE
    return Stamp(stamp.boot_id, stamp.boot_s + passed_s, stamp.wall_s + passed_s)


def measure_stamp_age_s(stamp: Stamp, now: Stamp) -> float:
    """Return an upper bound on the seconds from `stamp` to `now`, or UNKNOWN_AGE_S if it cannot be determined.

    The wall clock may be set back, and the boot clock stops in a paused virtual machine, so the larger difference is
    used. Only the wall clock spans a reboot.
    """
    by_wall_s = now.wall_s - stamp.wall_s
    if stamp.boot_id == now.boot_id:
        return max(now.boot_s - stamp.boot_s, by_wall_s, 0.0)
    # If the wall clock shows less elapsed time than the uptime, it was set back, as on machines without a clock
    # battery.
    return by_wall_s if by_wall_s > now.boot_s else UNKNOWN_AGE_S


@cache
def _read_boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
