"""Notes and warnings on standard error, and the exit codes of CLI commands."""

import enum
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
lazy import shutil

import click

_warned: ContextVar[set[str] | None] = ContextVar("warned", default=None)


class ExitCode(enum.IntEnum):
    GENERAL = 1
    USAGE = 2
    CONNECTION = 3
    AUTHENTICATION = 4
    PERMISSION = 5
    NOT_FOUND = 6
    CONFLICT = 7
    INTERRUPTED = 130
    VULNERABLE = 8
    """Returned by `image scan` if it finds vulnerabilities."""


def print_note(text: str) -> None:
    """Print a line to standard error, word-wrapped if that is a terminal."""
    if sys.stderr.isatty():
        text = click.wrap_text(text, shutil.get_terminal_size().columns, subsequent_indent="  ")
    click.echo(text, err=True)


@contextmanager
def exit_with_note_on_ctrl_c(text: str) -> Iterator[None]:
    """On Ctrl-C in the block, print `text` and exit with status 130, as a shell does.

    Ctrl-C stops only the waiting, so `text` should say what continues in the background.
    """
    interrupted = False
    try:
        yield
    except* KeyboardInterrupt:
        interrupted = True
    if interrupted:
        click.echo(err=True)
        print_note(text)
        sys.exit(ExitCode.INTERRUPTED)


def warn(text: str) -> None:
    """Print a warning on standard error.

    Inside `suppress_repeated_warnings`, skip warnings that were already printed.
    """
    warned = _warned.get()
    if warned is None or text not in warned:
        print_note(f"warning: {text}")
    if warned is not None:
        warned.add(text)


@contextmanager
def suppress_repeated_warnings() -> Iterator[None]:
    """Suppress repeated warnings in the block.

    A deploy gets the same warnings from its dry run and its real run.
    """
    token = _warned.set(set())
    try:
        yield
    finally:
        _warned.reset(token)
