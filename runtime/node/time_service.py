"""Checks whether a time service, such as chrony or systemd-timesyncd, synchronises this machine's clock."""

import ctypes

from runtime.system_calls import load_libc

_TIME_ERROR = 5
"""The value that adjtimex(2) returns while the clock is not synchronised."""
_TIMEX_BYTES = 256


def is_clock_synchronised() -> bool | None:
    """Return whether the clock is synchronised, or None if unknown. Calls adjtimex(2) without changing the clock."""
    adjtimex = getattr(load_libc(), "adjtimex", None)
    if adjtimex is None:
        return None
    state = adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))
    return None if state < 0 else state != _TIME_ERROR
