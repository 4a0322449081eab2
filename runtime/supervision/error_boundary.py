"""Error boundaries: catch and report one unit of work's unexpected error, so that the other units continue.

Errors are reported to the daemon component in which the code runs. The component is found through a context variable,
which tasks and worker threads inherit. Outside any component, as in a unit test, nobody would see the report, so the
error is raised instead.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Protocol


class FailureSink(Protocol):
    """Receives the errors of one component.

    A `unit` is a user-facing name such as ``app shop/web``, or "" for the whole component.
    """

    def add(self, unit: str, error: BaseException, *, lasting: bool) -> None:
        """Record an error.

        A `lasting` error is shown until `clear` is called; others expire once they stop recurring.
        """

    def clear(self, unit: str) -> None:
        """Clear the error of a unit that works again or no longer exists."""


current_component: ContextVar[FailureSink | None] = ContextVar("current_component", default=None)


def report_error(unit: str, error: BaseException, *, lasting: bool = False) -> None:
    """Report a caught error to the current component. Outside any component, re-raise it."""
    part = current_component.get()
    if part is None:
        raise error
    part.add(unit, error, lasting=lasting)


@contextmanager
def catch_and_report(unit: str) -> Iterator[None]:
    """Catch and report any error in the block, and continue after it.

    Use this for work that is done only once, or that is repeated anyway.
    """
    try:
        yield
    except Exception as error:
        report_error(unit, error)


def collect_skipping_failures[T](kind: str, names: Iterable[str], make: Callable[[str], Iterable[T]]) -> list[T]:
    """Return all items that `make` yields for `names`. If it raises for a name, report that and skip its items.

    `kind` says what the names are, such as ``app``.
    """
    items: list[T] = []
    for name in names:
        try:
            items += list(make(name))
        except Exception as error:
            report_error(f"{kind} {name}", error)
    return items


def leave_out_failing[T](kind: str, names: Iterable[str], work: Callable[[Sequence[str]], T]) -> T:
    """Return `work(names)`. If that raises, report and omit the names that cause the error, and try again.

    This is for work that must process its units together, such as placement. `work` must have no side effects, because
    the failing names are found by bisection. An error that also occurs with no names is raised.
    """
    names = list(names)
    try:
        return work(names)
    except Exception:
        # The search below raises the error again, and reports it with the name that causes it.
        if current_component.get() is None:
            raise

    def find_working(some: list[str]) -> list[str]:
        try:
            work(some)
        except Exception as error:
            if len(some) > 1:
                return find_working(some[: len(some) // 2]) + find_working(some[len(some) // 2 :])
            report_error(f"{kind} {some[0]}", error)
            return []
        return some

    work([])
    return work(find_working(names))


class _RecordingSink:
    """A `FailureSink` that forwards errors to a component, and collects the names of the failed units."""

    def __init__(self, part: FailureSink, units: set[str]) -> None:
        self._part = part
        self._units = units

    def add(self, unit: str, error: BaseException, *, lasting: bool) -> None:
        self._units.add(unit)
        self._part.add(unit, error, lasting=lasting)

    def clear(self, unit: str) -> None:
        self._part.clear(unit)


@contextmanager
def collect_failed_units() -> Iterator[set[str]]:
    """Yield a set that collects the units whose errors are reported inside the block, so a loop can retry them."""
    part, units = current_component.get(), set[str]()
    token = current_component.set(None if part is None else _RecordingSink(part, units))
    try:
        yield units
    finally:
        current_component.reset(token)


class PersistentErrorBoundary:
    """An error boundary for work that runs only when its object changes. Errors stay visible until it succeeds.

    Attributes:
        failed: the names whose last attempt failed. The owner retries them at its next update.
    """

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self.failed: set[str] = set()

    @contextmanager
    def guard(self, name: str) -> Iterator[None]:
        """Catch any error in the block and report it for the unit `name`. Success clears the unit's earlier error."""
        try:
            yield
        except Exception as error:
            self.failed.add(name)
            report_error(f"{self._kind} {name}", error, lasting=True)
        else:
            if name in self.failed:
                self.failed.remove(name)
                if (part := current_component.get()) is not None:
                    part.clear(f"{self._kind} {name}")


def describe_error_location(error: BaseException) -> str:
    """Describe an error by its type and the line that raised it, as in ``ValueError in agent.py:36``.

    The error's message is omitted, because it may contain a password and the description is shown to alert receivers
    and all users.
    """
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    place, frame = "", error.__traceback__
    while frame is not None:
        # The innermost line of Hivemind's own code is more useful than a line of a library.
        if not place or frame.tb_frame.f_globals.get("__name__", "").startswith(_OWN_PACKAGES):
            place = f" in {frame.tb_frame.f_code.co_filename.rpartition('/')[2]}:{frame.tb_lineno}"
        frame = frame.tb_next
    return f"{type(error).__name__}{place}"


def explain_unexpected_error(error: BaseException) -> str:
    """Return a message about an unexpected error, for the status of the object that caused it."""
    return f"unexpected {describe_error_location(error)}; the node's log has the traceback"


_OWN_PACKAGES = ("hivemind.", "runtime.", "consensus.", "api.", "membership.")
