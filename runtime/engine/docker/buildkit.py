"""The log of a build, as people read it, from what BuildKit reports. Pure.

Source: BuildKit, api/services/control/control.proto, message StatusResponse. Docker sends these messages in base64.
"""

from __future__ import annotations

import base64
import re
from collections import deque
from collections.abc import Iterator
from typing import Any

from msgspec import Struct

from runtime.engine.docker.step_cgroups import ending

_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5
_VERTEX, _LOG = 1, 3
_EXIT_CODE = re.compile(r"exit code: (\d+)$")
LAST_LINES = 20
"""How many lines of a failed step its error repeats."""

Value = int | bytes


class TraceInvalid(ValueError):
    """Not a message of BuildKit."""


def fields_of(message: bytes) -> Iterator[tuple[int, Value]]:
    """The numbers and values of a protobuf message's fields. Raises TraceInvalid."""
    position = 0
    while position < len(message):
        key, position = _varint(message, position)
        kind = key & 7
        value: Value
        if kind == _VARINT:
            value, position = _varint(message, position)
        elif kind in (_BYTES, _FIXED32, _FIXED64):
            size = {_FIXED32: 4, _FIXED64: 8}.get(kind, 0)
            if kind == _BYTES:
                size, position = _varint(message, position)
            value = message[position : position + size]
            position += size
            if len(value) < size:
                raise TraceInvalid("the message is truncated")
        else:
            raise TraceInvalid(f"unknown wire type {kind}")
        yield key >> 3, value


def _varint(message: bytes, position: int) -> tuple[int, int]:
    value = shift = 0
    while position < len(message) and shift < 70:
        byte = message[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if not byte & 0x80:
            return value, position
        shift += 7
    raise TraceInvalid("the message is truncated")


class _Step(Struct):
    """A step of the build. `last`: the end of its output."""

    number: int
    name: str
    last: deque[str]
    rest: str = ""
    shown: bool = False


class BuildLog:
    """Turns the documents of `POST /build` into lines: each step once, then its output with its number."""

    def __init__(self) -> None:
        self._steps: dict[str, _Step] = {}
        self._failed: _Step | None = None
        self._announced: list[str] = []

    def lines(self, document: dict[str, Any]) -> list[str]:
        """The lines that `document` adds. Raises TraceInvalid."""
        if document.get("id") == "moby.buildkit.trace":
            try:
                message = base64.b64decode(document.get("aux") or "")
            except (ValueError, TypeError) as error:
                raise TraceInvalid(str(error)) from None
            return list(self._of_trace(message))
        if self._steps:
            return []  # the engine's own name for the image
        # The builder before BuildKit, and Podman's.
        text = document.get("stream") or document.get("status") or ""
        return [line for line in str(text).splitlines() if line.strip()]

    def take_new_steps(self) -> list[str]:
        """The names of the steps that BuildKit has announced since the last call, whether they have begun or not."""
        names, self._announced = self._announced, []
        return names

    def failure(self, reason: str) -> str:
        """`reason`, with the step that failed and the end of its output."""
        step = self._failed
        if step is None:
            return reason
        # The engine repeats the whole command before the exit code.
        code = _EXIT_CODE.search(reason)
        return "\n".join((f"step {step.name} failed: {reason if code is None else ending(int(code[1]))}", *step.last))

    def _of_trace(self, message: bytes) -> Iterator[str]:
        for number, value in fields_of(message):
            if isinstance(value, bytes) and number == _VERTEX:
                yield from self._of_vertex(dict(fields_of(value)))
            elif isinstance(value, bytes) and number == _LOG:
                yield from self._of_output(dict(fields_of(value)))

    def _step(self, digest: str) -> _Step:
        return self._steps.setdefault(digest, _Step(len(self._steps) + 1, "", deque(maxlen=LAST_LINES)))

    def _of_vertex(self, vertex: dict[int, Value]) -> Iterator[str]:
        """Fields: 1 digest, 3 name, 4 cached, 5 started, 6 completed, 7 error."""
        step = self._step(_text(vertex, 1))
        if (name := _text(vertex, 3)) not in ("", step.name):
            step.name = name
            self._announced.append(name)
        begins = not step.shown and (5 in vertex or vertex.get(4))
        if begins:
            step.shown = True
            yield f"#{step.number} {step.name}{' CACHED' if vertex.get(4) else ''}"
        if 6 in vertex and step.rest:
            yield from self._put(step, [step.rest])
            step.rest = ""
        if 7 in vertex and "canceled" not in _text(vertex, 7):
            self._failed = step

    def _of_output(self, log: dict[int, Value]) -> Iterator[str]:
        """Fields: 1 vertex, 4 msg."""
        step = self._step(_text(log, 1))
        *lines, step.rest = (step.rest + _text(log, 4)).split("\n")
        yield from self._put(step, lines)

    def _put(self, step: _Step, lines: list[str]) -> Iterator[str]:
        for line in lines:
            # Programs overwrite a line to show their progress; only its last state counts.
            text = line.rstrip("\r").rpartition("\r")[2]
            step.last.append(text)
            yield f"#{step.number} {text}"


def _text(fields: dict[int, Value], number: int) -> str:
    value = fields.get(number, b"")
    return value.decode(errors="replace") if isinstance(value, bytes) else ""
