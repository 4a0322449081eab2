"""Runs a CLI command's async code under trio so that Ctrl-C reliably stops it at any moment."""

import sys
from collections.abc import Awaitable, Callable
lazy import signal

lazy import trio


def run_interruptible[*Arguments, T](
    work: Callable[[*Arguments], Awaitable[T]], *arguments: *Arguments, can_prompt: bool = True
) -> T:
    """Run `work` under trio and return its result.

    Ctrl-C raises KeyboardInterrupt, possibly wrapped in an exception group. Without `can_prompt`, only the
    main task gets it, at a checkpoint, and the other tasks are cancelled.
    """
    # Trio lets Ctrl-C interrupt the spawning of a task, and the nursery then waits forever for a task that never runs.
    # Deferring every Ctrl-C to a checkpoint would also fix that, but a terminal prompt has no checkpoint.
    trio.lowlevel.enable_ki_protection(trio.Nursery.start_soon)
    trio.lowlevel.enable_ki_protection(trio.Nursery.start)
    return trio.run(work, *arguments, restrict_keyboard_interrupt_to_checkpoints=not can_prompt)


def list_termination_signals() -> tuple[int, ...]:
    """Return this platform's termination signals, other than Ctrl-C."""
    if sys.platform == "win32":
        return signal.SIGTERM, signal.SIGBREAK
    return signal.SIGTERM, signal.SIGHUP
