"""Calls a function repeatedly in the background of a test."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def repeating(function: Callable[[], object], pause_s: float) -> Iterator[None]:
    """Call `function` in a thread until the context ends, with a pause of `pause_s` before each call."""
    ended = threading.Event()

    def run() -> None:
        while not ended.wait(pause_s):
            function()

    worker = threading.Thread(target=run)
    worker.start()
    try:
        yield
    finally:
        ended.set()
        worker.join()
