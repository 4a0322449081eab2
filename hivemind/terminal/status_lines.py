"""Lines on a terminal that are updated in place, one for each object, as `docker compose up` prints them."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Literal

from msgspec import Struct
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.spinner import Spinner
from rich.table import Table
from rich.text import Text

from hivemind.terminal.control_escaping import escape_control_sequences, get_unfiltered_stream

Mark = Literal["busy", "good", "bad", "quiet"]
_STYLES: dict[Mark, str] = {"busy": "cyan", "good": "green", "bad": "red", "quiet": "dim"}
_SYMBOLS: dict[Mark, str] = {"good": "✔", "bad": "✘", "quiet": "-"}
_ASCII_SYMBOLS: dict[Mark, str] = {"good": "+", "bad": "x", "quiet": "-"}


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


@contextmanager
def show_status_lines() -> Iterator[DrawStatusLines]:
    """Yield a function that draws status lines on standard error. The last lines stay on the screen afterwards."""
    console = _open_console()
    is_ascii = console.options.ascii_only
    spinner = Spinner("line" if is_ascii else "dots", style=_STYLES["busy"])
    symbols = _ASCII_SYMBOLS if is_ascii else _SYMBOLS

    def draw(lines: Sequence[StatusLine], footer: str) -> None:
        table = Table.grid(padding=(0, 1))
        table.add_column(width=1)
        table.add_column(no_wrap=True)
        table.add_column(overflow="fold")
        for line in lines:
            symbol = spinner if line.mark == "busy" else Text(symbols[line.mark], _STYLES[line.mark])
            table.add_row(
                symbol, Text(escape_control_sequences(line.name) + " "), Text(escape_control_sequences(line.text))
            )
        parts: list[RenderableType] = [table, Text(escape_control_sequences(footer), "dim")] if footer else [table]
        live.update(Group(*parts), refresh=True)

    with Live(console=console, refresh_per_second=8) as live:
        yield draw
