"""A plugin for pytest that lets a simulation set `time.time`.

It is loaded before the product, whose functions keep `time.time` as a default argument when they are imported.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

_real_time = _source = time.time


def _read() -> float:
    return _source()


@contextmanager
def follow(elapsed_s: Callable[[], float], start_s: float | None = None) -> Iterator[None]:
    """Let `time.time` return `elapsed_s()` plus `start_s`, or else plus the time of this call, in all threads."""
    global _source
    assert _source is _real_time, "only one simulation can run at a time"
    began_s = _real_time() if start_s is None else start_s
    _source = lambda: began_s + elapsed_s()  # noqa: E731
    try:
        yield
    finally:
        _source = _real_time


time.time = _read
