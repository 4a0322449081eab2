"""Whether a time service, such as chrony or systemd-timesyncd, sets this machine's clock."""

from __future__ import annotations

import ctypes

from runtime.system_calls import load_libc

_TIME_ERROR = 5
"""adjtimex(2) returns it while the clock is not synchronised."""
_TIMEX_BYTES = 256


def is_synchronised() -> bool | None:
    """Ask the kernel by adjtimex(2), with no change of the clock. None if it does not tell."""
    adjtimex = getattr(load_libc(), "adjtimex", None)
    if adjtimex is None:
        return None
    state = adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))
    return None if state < 0 else state != _TIME_ERROR
