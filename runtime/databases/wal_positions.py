"""Parse and format PostgreSQL WAL positions (LSNs), segment file names and timeline history files.

A position is a byte offset into the WAL. This module does no I/O.

Source: PostgreSQL's documentation, "WAL Internals" and "Timelines".
"""

import re
from collections.abc import Iterable

from msgspec import Struct

SEGMENT_NAME = re.compile(r"[0-9A-F]{24}")
_HALF = 1 << 32


class Timeline(Struct, frozen=True):
    """A PostgreSQL timeline that branched from `parent` at WAL position `begin`. Both are 0 for the first."""

    number: int
    parent: int = 0
    begin: int = 0


def parse_position(text: str) -> int:
    """Return the position of an LSN such as ``16/B374D848``. Raises ValueError."""
    high, low = text.split("/")
    return int(high, 16) * _HALF + int(low, 16)


def format_position(position: int) -> str:
    return f"{position // _HALF:X}/{position % _HALF:X}"


def floor_to_segment(position: int, segment_bytes: int) -> int:
    return position - position % segment_bytes


def format_segment_name(timeline: int, position: int, segment_bytes: int) -> str:
    """Return the name of the WAL segment file that contains `position`."""
    return f"{timeline:08X}{position // _HALF:08X}{position % _HALF // segment_bytes:08X}"


def parse_segment_start(name: str, segment_bytes: int) -> int:
    """Return the WAL position at which the named segment file begins."""
    return int(name[8:16], 16) * _HALF + int(name[16:24], 16) * segment_bytes


def name_history(timeline: int) -> str:
    return f"{timeline:08X}.history"


def parse_timeline_history(text: str, current: int) -> list[Timeline]:
    """Return the timeline `current` and its ancestors, oldest first, from its history file. Raises ValueError."""
    rows = [line.split()[:2] for line in text.splitlines() if line.strip() and not line.lstrip().startswith("#")]
    numbers = [*(int(number) for number, _ in rows), current]
    forks = (Timeline(numbers[i + 1], numbers[i], parse_position(at)) for i, (_, at) in enumerate(rows))
    return [Timeline(numbers[0]), *forks]


def format_timeline_history(forks: Iterable[Timeline]) -> str:
    """Format the history file for the last timeline in `forks`, where each timeline is the parent of the next."""
    return "".join(f"{each.parent}\t{format_position(each.begin)}\tfailover\n" for each in forks)
