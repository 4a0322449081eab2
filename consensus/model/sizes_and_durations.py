"""Parses user-supplied memory sizes and durations into bytes and seconds.

The cluster stores and returns these values as they were given.

Memory: ``256M`` is 256·1024² bytes. As in Docker, ``K M G T`` and ``Ki Mi Gi Ti`` mean the same. A number without a
unit means bytes.

Durations: ``250ms``, ``30s``, ``5m``, ``1h``, or combined as in Go (``1m30s``). A number without a unit means seconds.
"""

import re
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any

Memory = str | int
Duration = str | int | float

MAX_BYTES = 1 << 60
MAX_DURATION_S = 100 * 366 * 86400.0
"""A hundred years. Longer durations are mistakes, and would overflow dates."""

_MAX_DIGITS = 18
_MEMORY = re.compile(r"(\d+(?:\.\d+)?)\s*([KMGT]?)i?B?", re.IGNORECASE)
_MEMORY_FACTOR = {"": 1, "K": 1 << 10, "M": 1 << 20, "G": 1 << 30, "T": 1 << 40}
_DURATION_PART = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d)")
_DURATION_FACTOR_S = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def memory_bytes(value: Memory) -> int:
    """Parse a memory size and return the number of bytes.

    Raises:
        ValueError: `value` is not a size, is negative, or exceeds MAX_BYTES.
    """
    match = _MEMORY.fullmatch(str(value).strip())
    if match is None:
        raise ValueError(f"expected a size such as 256M or 1Gi, got {_truncate_for_message(value)}")
    size = float(match[1]) * _MEMORY_FACTOR[match[2].upper()]
    if size > MAX_BYTES:
        raise ValueError(f"expected at most {MAX_BYTES >> 40}T, got {_truncate_for_message(value)}")
    return value if isinstance(value, int) else int(size)


def is_unsigned_integer(text: str) -> bool:
    """Return whether `text` is an unsigned integer that fits in 64 bits. `int` rejects very long numbers."""
    return text.isdecimal() and len(text) <= _MAX_DIGITS


def format_size(size_bytes: int) -> str:
    """Format a size in the largest unit that fits, such as ``4 GiB``."""
    for unit, factor in (("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if size_bytes >= factor:
            return f"{size_bytes / factor:.4g} {unit}"
    return f"{size_bytes} bytes"


def format_duration(seconds: float) -> str:
    """Format a duration in the largest unit that gives at least 2, rounded, such as ``31 minutes``."""
    for unit, factor_s in (("days", 86400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * factor_s:
            return f"{round(seconds / factor_s)} {unit}"
    count = round(seconds) if seconds >= 1 else round(seconds, 3)
    return f"{count:g} second{'' if count == 1 else 's'}"


def duration_s(value: Duration) -> float:
    """Parse a duration and return the number of seconds.

    Raises:
        ValueError: `value` is not a duration, is negative, or exceeds MAX_DURATION_S.
    """
    seconds = _parse_duration_text(value) if isinstance(value, str) else value
    if seconds < 0:
        raise ValueError(f"expected a duration such as 30s, got {_truncate_for_message(value)}")
    if seconds > MAX_DURATION_S:
        raise ValueError(f"expected a hundred years at most, got {_truncate_for_message(value)}")
    return float(seconds)


def _parse_duration_text(value: str) -> float:
    text = value.strip()
    if re.fullmatch(r"\d+(\.\d+)?", text):
        return float(text)
    parts = _DURATION_PART.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        raise ValueError(f"expected a duration such as 30s, 5m or 250ms, got {_truncate_for_message(value)}")
    return sum(float(number) * _DURATION_FACTOR_S[unit] for number, unit in parts)


def _truncate_for_message(value: object) -> str:
    return repr(value) if len(str(value)) <= 40 else f"{str(value)[:40]}…"


def duration_problems(
    value: object, names: Iterable[str], *, positive: Container[str] = ()
) -> Iterator[tuple[str, str]]:
    """Yield (name, message) for each invalid duration among the attributes `names` of `value`.

    None is valid. Attributes listed in `positive` must not be 0.
    """
    for name in names:
        given = getattr(value, name)
        if given is None:
            continue
        try:
            seconds = duration_s(given)
        except ValueError as error:
            yield name, str(error)
        else:
            if name in positive and seconds <= 0:
                yield name, "expected more than 0 seconds"


def catch_parse_problems(path: str, parse: Callable[[Any], object], value: object) -> Iterator[tuple[str, str]]:
    """Yield (`path`, message) if `parse` raises ValueError for `value`."""
    try:
        parse(value)
    except ValueError as error:
        yield path, str(error)
