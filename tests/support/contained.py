"""Lets a test run code as a part of the daemon does, so that unexpected errors are reported instead of raised."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NoReturn

from runtime.supervision.error_boundary import current_component


class _Recorder:
    def __init__(self) -> None:
        self.errors: dict[str, BaseException] = {}

    def add(self, unit: str, error: BaseException, *, lasting: bool) -> None:
        self.errors[unit] = error

    def clear(self, unit: str) -> None:
        self.errors.pop(unit, None)


@contextmanager
def record_failures() -> Iterator[dict[str, BaseException]]:
    """Yield the errors by unit, of the block and of the tasks that it starts."""
    recorder = _Recorder()
    token = current_component.set(recorder)
    try:
        yield recorder.errors
    finally:
        current_component.reset(token)


class Poison:
    """A value that raises an error at any use, as a field that some code cannot cope with."""

    def _fail(self, *_: object) -> NoReturn:
        raise ArithmeticError("poison")

    __getattr__ = __bool__ = __iter__ = __len__ = __getitem__ = __contains__ = __str__ = __format__ = _fail
    __float__ = __index__ = __add__ = __radd__ = __mul__ = __rmul__ = __lt__ = __gt__ = __le__ = __ge__ = _fail
