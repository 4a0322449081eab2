"""Catches the unexpected error of one unit of work, so that the other units go on. Pure, apart from the report.

Errors are reported to the part in which the code runs. It is found by a context variable, which tasks and worker
threads inherit. Outside of a part, as in a unit test, nobody would see the report, so the error is raised instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Protocol, TypeVar

T = TypeVar("T")


class FailureSink(Protocol):
    """The record of one part. A `unit` is a phrase for users, such as ``app shop/web``; "" is the whole part."""

    def add(self, unit: str, error: BaseException, *, lasting: bool) -> None:
        """Record an error. A `lasting` one is shown until `clear`, another one until it has not recurred for a time."""

    def clear(self, unit: str) -> None:
        """Forget the error of a unit that works again, or no longer exists."""


current_part: ContextVar[FailureSink | None] = ContextVar("current_part", default=None)


def contain(unit: str, error: BaseException, *, lasting: bool = False) -> None:
    """Report an error that the caller has caught. Raises it outside of a part."""
    part = current_part.get()
    if part is None:
        raise error
    part.add(unit, error, lasting=lasting)


@contextmanager
def contained(unit: str) -> Iterator[None]:
    """Report an error of the block, and go on after it. For work that is done only once, or repeated anyway."""
    try:
        yield
    except Exception as error:
        contain(unit, error)


def collect(kind: str, names: Iterable[str], make: Callable[[str], Iterable[T]]) -> list[T]:
    """Return all items that `make` yields for `names`, but none of a name for which it raises.

    `kind` says what the names are, such as ``app``.
    """
    items: list[T] = []
    for name in names:
        try:
            items += list(make(name))
        except Exception as error:
            contain(f"{kind} {name}", error)
    return items


def leave_out_failing(kind: str, names: Iterable[str], work: Callable[[Sequence[str]], T]) -> T:
    """Return the result of `work` for all `names`; after an error, for all but the names that cause it.

    This is for work that needs its units together, such as a placement. `work` must have no side effects: the failing
    names are found by calling it with halves of them. An error that also occurs without any name is raised.
    """
    names = list(names)
    try:
        return work(names)
    except Exception:
        # The search below raises the error again, and reports it with the name that causes it.
        if current_part.get() is None:
            raise

    def find_working(some: list[str]) -> list[str]:
        try:
            work(some)
        except Exception as error:
            if len(some) > 1:
                return find_working(some[: len(some) // 2]) + find_working(some[len(some) // 2 :])
            contain(f"{kind} {some[0]}", error)
            return []
        return some

    work([])
    return work(find_working(names))


class _Noting:
    """Passes errors on to a part, and notes their units."""

    def __init__(self, part: FailureSink, units: set[str]) -> None:
        self._part = part
        self._units = units

    def add(self, unit: str, error: BaseException, *, lasting: bool) -> None:
        self._units.add(unit)
        self._part.add(unit, error, lasting=lasting)

    def clear(self, unit: str) -> None:
        self._part.clear(unit)


@contextmanager
def note_failures() -> Iterator[set[str]]:
    """Yield a set that receives the units whose errors are contained within the block, for a loop that tries again."""
    part, units = current_part.get(), set[str]()
    token = current_part.set(None if part is None else _Noting(part, units))
    try:
        yield units
    finally:
        current_part.reset(token)


class Units:
    """Guards work that is done only when its object changes, so that an error is shown until the work succeeds.

    Attributes:
        failed: the names whose last attempt failed. The owner tries them again at its next update.
    """

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self.failed: set[str] = set()

    @contextmanager
    def guard(self, name: str) -> Iterator[None]:
        """Report an error of the block as that unit's, and go on after it."""
        try:
            yield
        except Exception as error:
            self.failed.add(name)
            contain(f"{self._kind} {name}", error, lasting=True)
        else:
            if name in self.failed:
                self.failed.remove(name)
                if (part := current_part.get()) is not None:
                    part.clear(f"{self._kind} {name}")


def describe(error: BaseException) -> str:
    """Name an error by its type and the line that raised it, as in ``ValueError in log_targets.py:36``.

    The error's text is left out: it may quote a password, and the description goes to alert receivers and to all users.
    """
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    place, frame = "", error.__traceback__
    while frame is not None:
        # The last line of Hivemind's own code says more than a line of a library.
        if not place or frame.tb_frame.f_globals.get("__name__", "").startswith(_OWN_PACKAGES):
            place = f" in {frame.tb_frame.f_code.co_filename.rpartition('/')[2]}:{frame.tb_lineno}"
        frame = frame.tb_next
    return f"{type(error).__name__}{place}"


def explain(error: BaseException) -> str:
    """Word an error for the status of the object that caused it."""
    return f"unexpected {describe(error)}; the node's log has the traceback"


_OWN_PACKAGES = ("hivemind.", "runtime.", "consensus.", "api.", "membership.")
