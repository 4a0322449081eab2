"""The daemon's logging setup: structured events on standard error, in console or JSON format."""

import logging
import os
import sys
import time
import traceback
from collections import deque

import structlog
from structlog.processors import NAME_TO_LEVEL

from runtime.container_access import LogLine
from runtime.engine.log_notices import make_missing_lines_notice

MAX_BUFFERED_LINES = 10_000
"""The maximum number of lines buffered for export. Older lines are dropped, and a notice reports how many."""


class LevelFilter:
    """A structlog processor that drops events below `level`, which may change while the daemon runs."""

    def __init__(self, level: str) -> None:
        self.level = level

    def __call__(self, _: object, method: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
        if NAME_TO_LEVEL[method] < NAME_TO_LEVEL[self.level]:
            raise structlog.DropEvent
        return event


class DaemonLogBuffer:
    """A structlog processor that buffers the daemon's recent events for log export, between `open` and `close`.

    Events may come from any thread.
    """

    def __init__(self) -> None:
        self._level: int | None = None
        self._lines: deque[tuple[str, LogLine]] = deque(maxlen=MAX_BUFFERED_LINES)
        self._missing = 0
        self._render = structlog.processors.JSONRenderer(default=str)

    def __call__(self, _: object, method: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
        if self._level is not None and NAME_TO_LEVEL[method] >= self._level:
            fields = {name: value for name, value in event.items() if name not in ("timestamp", "exc_info")}
            if isinstance(error := event.get("exc_info"), BaseException):
                fields["exception"] = "".join(traceback.format_exception(error))
            text = self._render(_, method, fields)
            line = LogLine("stderr", time.time(), text.encode() if isinstance(text, str) else text)
            self._missing += len(self._lines) == MAX_BUFFERED_LINES
            self._lines.append((str(event.get("level", method)), line))
        return event

    def open(self, level: str) -> None:
        """Start buffering events at `level` and above."""
        self._level = NAME_TO_LEVEL[level]

    def close(self) -> None:
        self._level = None
        self._lines.clear()

    def drain_lines(self) -> list[tuple[str, LogLine]]:
        """Remove and return the buffered events, each with its level."""
        lines = [self._lines.popleft() for _ in range(len(self._lines))]
        missing, self._missing = self._missing, 0
        return [("warning", make_missing_lines_notice(missing, lines[0][1].timestamp_s)), *lines] if missing else lines


own_lines = DaemonLogBuffer()
"""The export buffer. It is global because structlog's configuration is."""


class StderrLogger:
    """A stderr logger that drops lines it cannot write, and reports their number with the next line.

    A full disk or a closed terminal must not raise an error in the code that logs.
    """

    def __init__(self, fd: int = 2) -> None:
        self._fd = fd
        self._dropped = 0

    def _write(self, line: str) -> None:
        if self._dropped:
            line = f"({self._dropped} lines could not be written)\n{line}"
        left = f"{line}\n".encode(errors="backslashreplace")
        try:
            while left:
                left = left[os.write(self._fd, left) :]
        except OSError:
            self._dropped += 1
        else:
            self._dropped = 0

    debug = info = warning = error = critical = _write


def rename_stack_to_stack_name(_: object, __: str, event: structlog.typing.EventDict) -> structlog.typing.EventDict:
    """Rename the field `stack` to `stack_name`, because the console renderer would print it as a stack trace."""
    if "stack" in event:
        event["stack_name"] = event.pop("stack")
    return event


def configure(*, level: str, fmt: str) -> LevelFilter:
    """Configure structlog, and let standard library loggers print warnings and above."""
    threshold, output = LevelFilter(level), StderrLogger()
    renderer: structlog.typing.Processor = (
        structlog.processors.JSONRenderer()
        if fmt == "json"
        else structlog.dev.ConsoleRenderer(
            colors=sys.stderr.isatty(),
            pad_event_to=0,
            # The default formatter shows local variables, which may be keys and join secrets.
            exception_formatter=structlog.dev.plain_traceback,
        )
    )
    processors: list[structlog.typing.Processor] = [
        threshold,
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        own_lines,
    ]
    processors.append(structlog.processors.format_exc_info if fmt == "json" else rename_stack_to_stack_name)
    structlog.configure(
        processors=[*processors, renderer],
        wrapper_class=structlog.make_filtering_bound_logger(logging.DEBUG),
        logger_factory=lambda *_: output,
        cache_logger_on_first_use=True,
    )
    logging.basicConfig(stream=sys.stderr, level=logging.WARNING, format="%(levelname)s %(name)s %(message)s")
    return threshold
