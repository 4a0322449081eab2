"""Shows the build of a deploy as steps at a terminal. Its output collapses when it succeeds."""

import re
import shutil
import sys
import time
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

import click
from msgspec import Struct
from msgspec.structs import replace

from hivemind.client.answers import typed
from hivemind.client.error_text import is_quoted_in
from hivemind.client.errors import ApiError
from hivemind.deploying.deploy_status import DeployStep
from hivemind.deploying.events import BuildsFinished, BuildStarted, Event, OutputLine, Report
from hivemind.progress.deploy_steps import LIVE_LOG_LINES, StepClock, join_names
from hivemind.progress.events import print_event
from hivemind.progress.polling import poll_until
from hivemind.progress.silent_node import run_noting_silence
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.status_lines import Mark, can_stderr_redraw_lines
from hivemind.terminal.step_list import DrawSteps, StepLine, show_step_list
lazy from hivemind.client import Client

CHANGES_HEADER = re.compile(r"(deploy: )?CHANGE +KIND +NAME")
"""Matches the first line that a run logs after it has submitted its deploy."""
_FAILURE_ROWS = 10
_LASTING = re.compile(r"warning: |volume \S+: |stopping the containers ")
"""Matches the lines of a run's log that stay on the screen: its warnings, and what it does to data in volumes."""


def can_show_steps(output: str) -> bool:
    """Return whether steps may replace a log. A table's log goes to standard output, where a pipe gets all of it."""
    return can_stderr_redraw_lines() and (output != "table" or sys.stdout.isatty())


class RunBuild(Struct):
    """The build of a pipeline run.

    Attributes:
        deploy: the number of the deploy that the run has submitted.
        notes: a remark for some steps, by their name.
        last_lines: the end of the last step's log.
    """

    deploy: int | None = None
    notes: dict[str, str] = {}
    last_lines: list[str] = []


async def watch_run_build(client: Client, entry_path: str, draw: DrawSteps) -> RunBuild:
    """Show the steps of a run until it has submitted its deploy or has ended. Only in the latter case they stay."""
    build, clock, offset, attempt, prefix = RunBuild(), StepClock(), 0, 0, ""
    tail = deque[str](maxlen=_FAILURE_ROWS)

    async def read_log() -> bool:
        """Read the new lines, and return whether the build's log is complete."""
        nonlocal offset, attempt, prefix
        while True:
            part = await client.get(f"{entry_path}/log", offset=offset)
            is_restarted, attempt = offset and part["attempt"] != attempt, part["attempt"]
            offset = 0 if is_restarted else part["next_offset"]
            for line in () if is_restarted else part["lines"]:
                step, _, text = line.partition(": ")
                if CHANGES_HEADER.match(line) or step == "result":
                    return True
                if step == "deploy" and _LASTING.match(text):
                    print_note(text)
                elif step == "deploy" and text.startswith("detected: "):
                    build.notes["build"] = text
                elif text.strip():
                    if step != prefix:
                        tail.clear()
                    prefix = step
                    tail.append(text)
            if not part["lines"] and not is_restarted:
                return bool(part["ended"])

    async def look() -> bool:
        is_complete = await read_log()
        entry, lines = await client.get(entry_path), []
        build.deploy = entry["deploy"]
        if entry["commit"]:
            build.notes["fetch"] = f"commit {entry['commit'][:10]}"
        steps = typed(entry["steps"], list[DeployStep])
        for step in steps:
            line = clock.make_line(step, build.notes.get(step.name, ""))
            is_logging = step.log_prefix == prefix
            lines.append(replace(line, log=[*tail][-LIVE_LOG_LINES:]) if is_logging and line.mark == "busy" else line)
            if is_logging and line.mark == "bad":
                build.last_lines = [*tail]
        if entry.get("delay"):
            lines[0] = replace(lines[0], details=[entry["delay"]])
        is_over = is_complete and (build.deploy is not None or entry["is_final"])
        draw([] if is_over and build.deploy is not None else lines)
        return is_over

    try:
        await run_noting_silence(client, lambda: poll_until(look))
    except BaseException as error:
        draw([])
        # A run that was replaced before it started is not in the history.
        if not (isinstance(error, ApiError) and error.status == 404):
            raise
    return build


def print_last_lines(lines: Iterable[str]) -> None:
    """Print the end of a failed step's log, as far as it fits a few rows. The last line is always whole."""
    columns, rows, kept = shutil.get_terminal_size().columns, 0, deque[str]()
    for line in reversed([*lines]):
        rows += max(1, -(-len(line) // columns))
        if kept and rows > _FAILURE_ROWS:
            break
        kept.appendleft(line)
    for line in kept:
        click.echo(line, err=True)


@contextmanager
def collapse_build_output() -> Iterator[Report]:
    """Yield a `Report` that shows the builds of local files as one step. On a dumb terminal, it prints all events."""
    if not can_stderr_redraw_lines():
        yield print_event
        return
    with ExitStack() as screen:
        step = _LocalBuildStep(screen)
        try:
            yield step.report
        except BaseException as error:
            # The error of a build with BuildKit ends with the output of its failed instruction.
            if step.end("bad") and not any(is_quoted_in(error, line.partition(" ")[2]) for line in [*step.tail][-1:]):
                print_last_lines(step.tail)
            raise


class _LocalBuildStep:
    def __init__(self, screen: ExitStack) -> None:
        self.tail = deque[str](maxlen=_FAILURE_ROWS)
        self._screen = screen
        self._draw: DrawSteps | None = None
        self._services: list[str] = []
        self._began_s = 0.0

    def report(self, event: Event) -> None:
        if isinstance(event, BuildStarted):
            if self._draw is None:
                self._draw, self._began_s = self._screen.enter_context(show_step_list()), time.monotonic()
            self._services.append(event.service)
            self.tail.clear()
        elif isinstance(event, OutputLine) and self._draw is not None:
            self.tail.extend(line for line in event.text.splitlines() if line.strip())
        elif isinstance(event, BuildsFinished):
            self.end("good")
        else:
            print_event(event)
        if self._draw is not None:
            self._draw([replace(self._make_line("busy"), log=[*self.tail][-LIVE_LOG_LINES:])])

    def end(self, mark: Mark) -> bool:
        """Leave the step's result on the screen, and return whether it was running."""
        draw, self._draw = self._draw, None
        if draw is not None:
            draw([self._make_line(mark)])
            self._screen.close()
        return draw is not None

    def _make_line(self, mark: Mark) -> StepLine:
        return StepLine("build", mark, time.monotonic() - self._began_s, join_names(self._services))
