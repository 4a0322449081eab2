"""How a command tells that something is amiss: remarks and warnings on standard error, and its exit code."""

from __future__ import annotations

import enum
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import click

_warned: ContextVar[set[str] | None] = ContextVar("warned", default=None)


class Exit(enum.IntEnum):
    GENERAL = 1
    USAGE = 2
    CONNECTION = 3
    AUTHENTICATION = 4
    PERMISSION = 5
    NOT_FOUND = 6
    CONFLICT = 7
    INTERRUPTED = 130
    VULNERABLE = 8
    """Of `image scan`."""


def print_remark(text: str) -> None:
    """Prints a line to standard error, where a terminal gets it folded between words."""
    if sys.stderr.isatty():
        # Its import brings three compressors, which commands without a remark do not need.
        import shutil

        text = click.wrap_text(text, shutil.get_terminal_size().columns, subsequent_indent="  ")
    click.echo(text, err=True)


@contextmanager
def explain_interrupt(text: str) -> Iterator[None]:
    """Ctrl-C ends only the wait: prints `text`, which says what goes on, and exits as a shell does."""
    interrupted = False
    try:
        yield
    except* KeyboardInterrupt:
        interrupted = True
    if interrupted:
        click.echo(err=True)
        print_remark(text)
        sys.exit(Exit.INTERRUPTED)


def warn(text: str) -> None:
    """Print a warning on standard error; within `warn_only_once`, not if it was printed before."""
    warned = _warned.get()
    if warned is None or text not in warned:
        print_remark(f"warning: {text}")
    if warned is not None:
        warned.add(text)


@contextmanager
def warn_only_once() -> Iterator[None]:
    """Leave out repeated warnings in the block: a deploy gets the same ones from its dry run and from the real one."""
    token = _warned.set(set())
    try:
        yield
    finally:
        _warned.reset(token)
