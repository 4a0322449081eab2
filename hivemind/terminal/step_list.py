"""A list of steps on a terminal that is updated in place. The running step shows its last lines below it."""

import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from msgspec import Struct
from rich.console import Console, ConsoleOptions, RenderResult
from rich.spinner import Spinner
from rich.text import Text

from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.status_lines import ASCII_SYMBOLS, STYLES, SYMBOLS, Mark, open_live_region

_COLORS = re.compile(r"\x1b\[[0-9;]*m")


class StepLine(Struct, frozen=True):
    """A step. `duration_s` is None if it has not begun, and keeps counting on the screen while the step is busy."""

    name: str
    mark: Mark
    duration_s: float | None = None
    note: str = ""
    details: Sequence[str] = ()
    log: Sequence[str] = ()


DrawSteps = Callable[[Sequence[StepLine]], None]


def format_step_duration(duration_s: float) -> str:
    if duration_s < 9.95:
        return f"{duration_s:.1f} s"
    minutes, seconds = divmod(round(duration_s), 60)
    return f"{minutes} min {seconds} s" if minutes else f"{seconds} s"


class _StepList(Struct, frozen=True):
    steps: Sequence[StepLine]
    drawn_at_s: float
    spinner: Spinner

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        symbols, since_s = ASCII_SYMBOLS if options.ascii_only else SYMBOLS, time.monotonic() - self.drawn_at_s
        for step in self.steps:
            is_busy = step.mark == "busy"
            symbol = str(self.spinner.render(console.get_time())) if is_busy else symbols[step.mark]
            duration = "" if step.duration_s is None else format_step_duration(step.duration_s + since_s * is_busy)
            words = escape_control_sequences(f" {step.name.capitalize():<8} {duration:>6}  {step.note}".rstrip())
            yield _fit(Text.assemble((symbol, STYLES[step.mark]), (words, "dim" * (step.duration_s is None))), options)
            yield from (Text(f"    {escape_control_sequences(line)}") for line in step.details)
            for line in step.log:
                yield _fit(Text(f"    {escape_control_sequences(_COLORS.sub('', line))}".expandtabs(), "dim"), options)


def _fit(text: Text, options: ConsoleOptions) -> Text:
    text.truncate(options.max_width, overflow="crop" if options.ascii_only else "ellipsis")
    return text


@contextmanager
def show_step_list() -> Iterator[DrawSteps]:
    """Yield a function that draws steps on standard error. The last list stays on the screen, unless it is empty."""

    def draw(steps: Sequence[StepLine]) -> None:
        live.transient = not steps
        live.update(_StepList(steps, time.monotonic(), spinner) if steps else Text(), refresh=True)

    with open_live_region() as live:
        spinner = Spinner("line" if live.console.options.ascii_only else "dots")
        yield draw
