"""Lines on a terminal that are updated in place, one for each object, as `docker compose up` prints them."""

import io
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stderr
from typing import Literal, TextIO, cast

from msgspec import Struct
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.spinner import Spinner
from rich.table import Table
from rich.text import Text

from hivemind.terminal.control_escaping import escape_control_sequences, get_unfiltered_stream

Mark = Literal["busy", "good", "bad", "quiet"]
STYLES: dict[Mark, str] = {"busy": "cyan", "good": "green", "bad": "red", "quiet": "dim"}
SYMBOLS: dict[Mark, str] = {"good": "✔", "bad": "✘", "quiet": "-"}
ASCII_SYMBOLS: dict[Mark, str] = {"good": "+", "bad": "x", "quiet": "-"}


class StatusLine(Struct, frozen=True):
    name: str
    mark: Mark
    text: str


DrawStatusLines = Callable[[Sequence[StatusLine], str], None]
"""A function that redraws the status lines and the footer below them."""


def _open_console() -> Console:
    return Console(file=get_unfiltered_stream(sys.stderr))


def can_stderr_redraw_lines() -> bool:
    """Return whether standard error is a terminal that can update lines."""
    return sys.stderr.isatty() and _open_console().is_interactive


class _TextAboveLines(io.TextIOBase):
    """A stream that prints above the lines that are being updated, which would otherwise overwrite its text.

    Click bypasses Rich's own stream for this purpose, because that has no encoding.
    """

    encoding = "utf-8"

    def __init__(self, console: Console) -> None:
        self._console = console
        self._rest = ""

    def isatty(self) -> bool:
        return True

    def write(self, text: str) -> int:
        *lines, self._rest = (self._rest + text).split("\n")
        for line in lines:
            self._console.print(Text(escape_control_sequences(line)), soft_wrap=True)
        return len(text)


@contextmanager
def open_live_region() -> Iterator[Live]:
    """Yield a region of standard error that is updated in place. Notes and warnings appear above it."""
    console = _open_console()
    with (
        Live(console=console, refresh_per_second=8, redirect_stderr=False) as live,
        redirect_stderr(cast("TextIO", _TextAboveLines(console))),
    ):
        yield live


@contextmanager
def show_status_lines() -> Iterator[DrawStatusLines]:
    """Yield a function that draws status lines on standard error. The last lines stay on the screen afterwards."""
    is_ascii = _open_console().options.ascii_only
    spinner = Spinner("line" if is_ascii else "dots", style=STYLES["busy"])
    symbols = ASCII_SYMBOLS if is_ascii else SYMBOLS

    def draw(lines: Sequence[StatusLine], footer: str) -> None:
        table = Table.grid(padding=(0, 1))
        table.add_column(width=1)
        table.add_column(no_wrap=True)
        table.add_column(overflow="fold")
        for line in lines:
            symbol = spinner if line.mark == "busy" else Text(symbols[line.mark], STYLES[line.mark])
            table.add_row(
                symbol, Text(escape_control_sequences(line.name) + " "), Text(escape_control_sequences(line.text))
            )
        parts: list[RenderableType] = [table, Text(escape_control_sequences(footer), "dim")] if footer else [table]
        live.update(Group(*parts), refresh=True)

    with open_live_region() as live:
        yield draw
