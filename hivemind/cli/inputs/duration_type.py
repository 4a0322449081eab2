"""The click parameter type for timeouts and other durations."""

import re
from typing import Any

import click

_TIME = re.compile(r"(?:(\d+)h)?(?:(\d+)m)?(?:(\d+(?:\.\d+)?)s?)?")


class DurationType(click.ParamType[float]):
    """A duration, given in seconds or in a form such as ``5m`` or ``1h30m``, and converted to seconds."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        match = _TIME.fullmatch(str(value))
        if match is None or not any(match.groups()):
            self.fail(f"expected seconds or a time such as 5m30s, got {value!r}", param, ctx)
        hours, minutes, seconds = (float(part or 0) for part in match.groups())
        return hours * 3600 + minutes * 60 + seconds
