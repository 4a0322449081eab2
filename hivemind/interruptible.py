"""Runs a command's asynchronous work so that Ctrl-C ends it, whenever it comes."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from typing import TypeVar, TypeVarTuple

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")


def run_interruptible(work: Callable[[*Arguments], Awaitable[T]], *arguments: *Arguments) -> T:
    """Call `work` under trio, and return its result. Ctrl-C raises KeyboardInterrupt, perhaps inside of a group."""
    import trio

    # Trio lets Ctrl-C interrupt the start of a task. Its nursery then waits for ever for a task that never runs.
    # Holding every Ctrl-C back until a checkpoint would mend that too, but a question at the terminal has none.
    trio.lowlevel.enable_ki_protection(trio.Nursery.start_soon)
    trio.lowlevel.enable_ki_protection(trio.Nursery.start)
    return trio.run(work, *arguments)


def list_ending_signals() -> tuple[int, ...]:
    """Return the signals other than Ctrl-C by which this system asks a program to end."""
    import signal

    if sys.platform == "win32":
        return signal.SIGTERM, signal.SIGBREAK
    return signal.SIGTERM, signal.SIGHUP
