"""Run a long computation, written as a generator of steps, without blocking the event loop."""

import time
from contextlib import closing

import trio

from consensus.cooperative_steps import Steps

_SLICE_S = 0.005


async def run_steps_cooperatively[T](steps: Steps[T]) -> T:
    """Run `steps` to completion and return its result, yielding to other tasks every 5 ms.

    Work that takes less time runs without interruption.
    """
    with closing(steps):
        deadline_s = time.perf_counter() + _SLICE_S
        while True:
            try:
                next(steps)
            except StopIteration as end:
                result: T = end.value
                return result
            if time.perf_counter() >= deadline_s:
                await trio.lowlevel.checkpoint()
                deadline_s = time.perf_counter() + _SLICE_S
