"""Convert BuildKit's progress messages into a human-readable build log. Does no I/O.

Source: BuildKit, api/services/control/control.proto, message StatusResponse. Docker sends these messages in base64.
"""

import base64
import re
from collections import deque
from collections.abc import Iterator
from typing import Any

from msgspec import Struct

from runtime.engine.docker.build_step_cgroups import describe_exit_code
from runtime.engine.docker.protobuf import MessageInvalid, Value, decode_fields, get_text_field

_VERTEX, _LOG = 1, 3
_EXIT_CODE = re.compile(r"exit code: (\d+)$")
LAST_LINES = 20
"""How many of a failed step's last output lines are included in the error."""


class _Step(Struct):
    """A step of the build. `last` holds its most recent output lines."""

    number: int
    name: str
    last: deque[str]
    rest: str = ""
    shown: bool = False


class BuildLog:
    """Converts the JSON stream of `POST /build` into log lines.

    Each step is announced once, and its output lines are prefixed with the step's number.
    """

    def __init__(self) -> None:
        self._steps: dict[str, _Step] = {}
        self._failed: _Step | None = None
        self._announced: list[str] = []

    def format_document(self, document: dict[str, Any]) -> list[str]:
        """Return the log lines for one JSON document of the stream. Raises MessageInvalid."""
        if document.get("id") == "moby.buildkit.trace":
            try:
                message = base64.b64decode(document.get("aux") or "")
            except (ValueError, TypeError) as error:
                raise MessageInvalid(str(error)) from None
            return list(self._format_trace(message))
        if self._steps:
            return []  # the engine's own name for the image
        # Output of Docker's legacy builder, or of Podman.
        text = document.get("stream") or document.get("status") or ""
        return [line for line in str(text).splitlines() if line.strip()]

    def take_new_steps(self) -> list[str]:
        """Return the names of the steps that BuildKit announced since the last call, whether started or not."""
        names, self._announced = self._announced, []
        return names

    def describe_failure(self, reason: str) -> str:
        """Return a failure message for `reason` that names the failed step and ends with its last output."""
        step = self._failed
        if step is None:
            return reason
        # The engine repeats the whole command before the exit code.
        code = _EXIT_CODE.search(reason)
        return "\n".join(
            (f"step {step.name} failed: {reason if code is None else describe_exit_code(int(code[1]))}", *step.last)
        )

    def _format_trace(self, message: bytes) -> Iterator[str]:
        for number, value in decode_fields(message):
            if isinstance(value, bytes) and number == _VERTEX:
                yield from self._format_vertex(dict(decode_fields(value)))
            elif isinstance(value, bytes) and number == _LOG:
                yield from self._format_output(dict(decode_fields(value)))

    def _get_or_add_step(self, digest: str) -> _Step:
        return self._steps.setdefault(digest, _Step(len(self._steps) + 1, "", deque(maxlen=LAST_LINES)))

    def _format_vertex(self, vertex: dict[int, Value]) -> Iterator[str]:
        """Yield the log lines for a Vertex message, which reports the status of a step.

        Fields: 1 digest, 3 name, 4 cached, 5 started, 6 completed, 7 error.
        """
        step = self._get_or_add_step(get_text_field(vertex, 1))
        if (name := get_text_field(vertex, 3)) not in ("", step.name):
            step.name = name
            self._announced.append(name)
        begins = not step.shown and (5 in vertex or vertex.get(4))
        if begins:
            step.shown = True
            yield f"#{step.number} {step.name}{' CACHED' if vertex.get(4) else ''}"
        if 6 in vertex and step.rest:
            yield from self._emit_lines(step, [step.rest])
            step.rest = ""
        if 7 in vertex and "canceled" not in get_text_field(vertex, 7):
            self._failed = step

    def _format_output(self, log: dict[int, Value]) -> Iterator[str]:
        """Yield the log lines for a message with a step's output. Fields: 1 vertex, 4 msg."""
        step = self._get_or_add_step(get_text_field(log, 1))
        *lines, step.rest = (step.rest + get_text_field(log, 4)).split("\n")
        yield from self._emit_lines(step, lines)

    def _emit_lines(self, step: _Step, lines: list[str]) -> Iterator[str]:
        for line in lines:
            # Programs overwrite a line to show their progress; only its last state counts.
            text = line.rstrip("\r").rpartition("\r")[2]
            step.last.append(text)
            yield f"#{step.number} {text}"
