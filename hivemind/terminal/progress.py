"""Show progress on standard error: a bar on a terminal, and otherwise one line per change."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from rich.cells import cell_len
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from hivemind.terminal.control_escaping import escape_control_sequences, get_unfiltered_stream


class ProgressBar:
    def __init__(self, progress: Progress, description: str) -> None:
        self._progress = progress
        self._task = progress.add_task(description, total=None)
        self._description = description
        self._last_line = ""

    def update(self, done: int, total: int, description: str | None = None, *, has_counts: bool = False) -> None:
        """Update the bar. Without a terminal, print a line instead.

        The line includes the counts, unless `has_counts` says that the description already does.
        """
        description = description and escape_control_sequences(description)
        self._progress.update(self._task, completed=done, total=total, description=description)
        is_new = description not in (None, self._description)
        self._description = description or self._description
        line = self._description if has_counts or done > total else f"{self._description} ({done} of {total})"
        if not self._progress.disable:
            if is_new and cell_len(self._description) > self._progress.console.width // 2:
                # The description does not fit next to the bar, so print it above.
                self.say(self._description)
        elif line != self._last_line:
            self._last_line = line
            self.say(line)

    def move(self, done: int, total: int, description: str) -> None:
        """Update the bar without ever printing a line."""
        self._progress.update(
            self._task, completed=done, total=total, description=escape_control_sequences(description)
        )

    def say(self, line: str) -> None:
        """Print a line above the bar, or on its own without a terminal."""
        self._progress.console.print(escape_control_sequences(line), highlight=False, markup=False, soft_wrap=True)


@contextmanager
def show_bar(description: str) -> Iterator[ProgressBar]:
    """Show a progress bar while the context is open."""
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    console = Console(file=get_unfiltered_stream(sys.stderr))
    with Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as progress:
        yield ProgressBar(progress, description)
