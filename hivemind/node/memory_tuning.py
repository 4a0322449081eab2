"""Tunes the daemon's two memory managers: glibc's malloc and Python's garbage collector."""

import ctypes
import gc
import time
from collections.abc import Mapping

import outcome
import trio

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8  # malloc.h
_TRIM_EVERY_S = 60.0
_YOUNG_OBJECTS = 1_000
"""The number of allocations that triggers a young-generation collection.

While 10,000 tasks were being created, a collection took up to 90 ms with a threshold of 5,000, and up to 17 ms with
1,000. The total time was the same.
"""
_OLDEST_GENERATION = 2
MAX_COLLECTION_S = 0.01
"""If a full collection takes more CPU time than this, its survivors are frozen (excluded from later ones)."""


def tune_malloc() -> None:
    """Make all threads share one glibc arena, because each extra arena retains several MB after a burst of work.

    Also let the heap retain the memory for a few chunks of bulk data, because allocating fresh memory for a chunk costs
    as much as hashing it.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, 1)
        mallopt(_M_MMAP_THRESHOLD, 4 << 20)
        mallopt(_M_TRIM_THRESHOLD, 16 << 20)


async def keep_trimming() -> None:
    """Release the free pages of glibc's heap to the OS, now and every minute, until cancelled.

    On its own, glibc releases only the end of the heap. Daemon startup leaves several MiB of free pages inside the
    heap, and so does each reallocation of a large table.
    """
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    while malloc_trim is not None:
        malloc_trim(0)
        await trio.sleep(_TRIM_EVERY_S)


def freeze_objects() -> None:
    """Exclude all existing objects from garbage collection. Reference counting still frees them."""
    gc.collect()
    gc.freeze()


def tune_garbage_collector() -> None:
    """Make full garbage collections frequent and short. Call this once the daemon has started.

    A full collection visits all objects, which blocked the event loop for 200 ms with 11,000 apps. But without full
    collections, any reference cycle that lives for a moment leaks. So they run often, and whenever one is slow, its
    survivors are frozen (excluded from later collections). Most survivors are rows of the cluster state, which have no
    cycles. A cycle that is in use at that moment is never freed, so objects that outlive one step of the event loop
    must not form cycles.
    """
    freeze_objects()
    # Python delays a full collection until the survivors of the last one have grown by a quarter. Now there are none.
    gc.collect()
    gc.set_threshold(_YOUNG_OBJECTS, 0, 0)
    if not any(isinstance(callback, _GcSurvivorFreezer) for callback in gc.callbacks):
        gc.callbacks.append(_GcSurvivorFreezer())


class _GcSurvivorFreezer:
    """A `gc` callback that times full collections, and freezes the survivors of slow ones.

    It must not count the survivors with `gc.get_objects`. That list refers to tuples that another thread is still
    filling, which makes CPython raise a SystemError in that thread.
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
        # The first condition keeps a long-lived error from making collections grow without limit.
        if took_s > 2 * MAX_COLLECTION_S or (took_s > MAX_COLLECTION_S and not _did_thread_exception_survive_gc()):
            gc.freeze()


def _did_thread_exception_survive_gc() -> bool:
    """Return whether a worker thread's exception is among the survivors of a collection.

    In trio, such an exception forms a cycle with its callers' frames, which may hold an entire old state. Occasionally
    collecting the frozen objects is no solution: that touches every page of the heap, which stalls a busy machine for
    seconds.
    """
    return any(isinstance(each, outcome.Error) for each in gc.get_referrers(outcome.Error))
