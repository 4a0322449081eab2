"""What a node finds in a running container without a check: a closed port, or a crash loop.

A task's status has no room for another field, so the findings travel in its message. This module writes and reads them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from consensus.model.published_port import number_ranges

_CLOSED = "nothing listens on "
_OTHERS = "; it listens on "
_CRASHES = "keeps crashing: "
_MOST_NAMED = 8


def describe_closed_ports(name: str, ports: Iterable[int], listening: Sequence[str] = (), *, is_late: bool) -> str:
    """Return a message such as ``nothing listens on 8080 in web-1; it listens on 80``.

    `listening` describes the container's other ports. `is_late`: the container has had its time to start.
    """
    ranges = [str(first) if first == last else f"{first}-{last}" for first, last in number_ranges(ports)]
    others = f"{_OTHERS}{_join(listening)}" if listening else ""
    return f"{_CLOSED}{_join(ranges)} in {name}{'' if is_late else ' yet'}{others}"


def _join(words: Sequence[str]) -> str:
    more = f" and {len(words) - _MOST_NAMED} more" if len(words) > _MOST_NAMED else ""
    return ", ".join(words[:_MOST_NAMED]) + more


def is_about_ports(message: str) -> bool:
    """Return whether `describe_closed_ports` has written the message."""
    return message.startswith(_CLOSED)


def is_about_wrong_port(message: str) -> bool:
    """Return whether the message says that the program has started, and listens elsewhere."""
    closed, others, _ = message.partition(_OTHERS)
    return is_about_ports(message) and bool(others) and not closed.endswith(" yet")


def names_closed_port(message: str, port: int) -> bool:
    """Return whether the message says that nothing listens on `port`."""
    closed = message.partition(" in ")[0].partition(" and ")[0] if is_about_ports(message) else ""
    return any(
        int(first) <= port <= int(last or first) for first, last in re.findall(r"([0-9]+)(?:-([0-9]+))?", closed)
    )


def describe_crashes(restarts: int, reason: str) -> str:
    return f"{_CRASHES}restarted {restarts} times, last {reason}"


def is_about_crashes(message: str) -> bool:
    """Return whether `describe_crashes` has written the message."""
    return message.startswith(_CRASHES)
