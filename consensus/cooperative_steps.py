"""Splits long computations into generator steps, so that the event loop can run other tasks between them."""

from collections.abc import Generator, Iterable, Iterator
from itertools import islice

type Steps[T] = Generator[None, None, T]
_ITEMS_PER_STEP = 1000


def split_work[T](items: Iterable[T], *, weight: int = 1) -> Iterator[list[T]]:
    """Split `items` into chunks that each take one step to process.

    `weight` is the work per item, in units of about 3 microseconds.
    """
    rest, size = iter(items), max(1, _ITEMS_PER_STEP // max(1, weight))
    while piece := list(islice(rest, size)):
        yield piece


def run_steps_to_completion[T](steps: Steps[T]) -> T:
    """Run all steps without pausing, and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
