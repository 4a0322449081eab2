"""Long work as a generator: the event loop runs other tasks between its steps."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import TypeVar

T = TypeVar("T")
Steps = Generator[None, None, T]
_ITEMS_PER_STEP = 1000


def split_work(items: Iterable[T], *, weight: int = 1) -> Iterator[list[T]]:
    """`items` in lists that are each the work of one step. `weight` is the work per item, in about 3 microseconds."""
    rest, size = iter(items), max(1, _ITEMS_PER_STEP // max(1, weight))
    while piece := list(islice(rest, size)):
        yield piece


def run_steps(steps: Steps[T]) -> T:
    """The result, with all steps taken at once."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
