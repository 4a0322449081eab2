"""The settings of the daemon's two memory managers: glibc's malloc and Python's garbage collector."""

from __future__ import annotations

import ctypes
import gc
import time
from collections.abc import Mapping

import outcome
import trio

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8  # malloc.h
_TRIM_EVERY_S = 60.0
_YOUNG_OBJECTS = 1_000
"""With 5,000, a collection took up to 90 ms while 10,000 tasks were created, and with 1,000 up to 17 ms. Both took the
same time in total."""
_OLDEST_GENERATION = 2
LONGEST_COLLECTION_S = 0.01
"""The survivors of a full collection that took more CPU time are excluded from later ones."""


def tune_malloc() -> None:
    """Let all threads use one heap of glibc. Each further one would keep some MB after a burst of work.

    The heap keeps the memory of a few pieces of bulk data: new memory for each one costs as much as to hash it.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, 1)
        mallopt(_M_MMAP_THRESHOLD, 4 << 20)
        mallopt(_M_TRIM_THRESHOLD, 16 << 20)


async def keep_trimming() -> None:
    """Give the free pages of glibc's heap back to the system, now and every minute, until cancelled.

    By itself, glibc returns only the end of the heap. The start of a daemon leaves some MiB of free pages within it,
    and so does each large table that moves.
    """
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    while malloc_trim is not None:
        malloc_trim(0)
        await trio.sleep(_TRIM_EVERY_S)


def exclude_objects() -> None:
    """Exclude all objects that exist now from garbage collection. They are still freed with their last reference."""
    gc.collect()
    gc.freeze()


def tune_garbage_collector() -> None:
    """Make full collections frequent and short. Call it when the daemon has started.

    A full collection visits all objects, which held the event loop for 200 ms with 11,000 apps. But without full
    collections, every reference cycle that has lived for a moment stays for good. So they run often, and whenever one
    takes long, its survivors are excluded: most are rows of the state, which have no cycles. A cycle that is in use at
    that moment is never freed, so objects that outlive a step of the loop must form none.
    """
    exclude_objects()
    # Python delays a full collection until the survivors of the last one have grown by a quarter. Now there are none.
    gc.collect()
    gc.set_threshold(_YOUNG_OBJECTS, 0, 0)
    if not any(isinstance(callback, _SurvivorExclusion) for callback in gc.callbacks):
        gc.callbacks.append(_SurvivorExclusion())


class _SurvivorExclusion:
    """Times full collections, and excludes the survivors of long ones.

    It must not count them with `gc.get_objects`. That list refers to tuples which another thread is still filling, and
    CPython then fails in that thread with a SystemError.
    """

    def __init__(self) -> None:
        self._began_s = 0.0

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        if info["generation"] != _OLDEST_GENERATION:
            return
        if phase == "start":
            self._began_s = time.thread_time()
            return
        took_s = time.thread_time() - self._began_s
        # An error that somebody keeps must not let collections grow without a limit.
        if took_s > 2 * LONGEST_COLLECTION_S or (took_s > LONGEST_COLLECTION_S and not _is_error_in_use()):
            gc.freeze()


def _is_error_in_use() -> bool:
    """Return whether the error of a worker thread is among the survivors.

    In trio, it forms a cycle with the frames of its callers, which may hold a whole old state. Collecting the excluded
    objects now and then is no way out: that touches every page of the heap, which stalls a busy machine for seconds.
    """
    return any(isinstance(each, outcome.Error) for each in gc.get_referrers(outcome.Error))
