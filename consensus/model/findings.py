"""What a node finds in a running container without a check: a closed port, a crash loop, or a closed fence.

A task's status has no room for another field, so the findings travel in its message. This module writes and reads them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from consensus.model.published_port import number_ranges

_CLOSED = "nothing listens on "
_OTHERS = "; it listens on "
_SILENT = f"{_OTHERS}no TCP port"
_UNSEEN = "; its other ports cannot be seen"
_CRASHES = "keeps crashing: "
_MOST_NAMED = 8

FENCED = "fenced: its traffic is paused until the leader renews the lease on its volumes"

MOST_RESTARTS = 8
"""With the default pauses, a program has then failed for half a minute. Some fail until their database is there."""
LOOPS_FROM, LOOPS_FOR_S = 2, 20.0
"""A program that runs some seconds before each crash has failed with fewer restarts: if one comes after this time."""


def describe_closed_ports(name: str, ports: Iterable[int], listening: Sequence[str] = (), *, is_late: bool) -> str:
    """Return a message such as ``nothing listens on 8080 in web-1; it listens on 80``.

    `listening` describes the container's other ports. `is_late`: the container has had its time to start.
    """
    ranges = [str(first) if first == last else f"{first}-{last}" for first, last in number_ranges(ports)]
    others = f"{_OTHERS}{_join(listening)}" if listening else ""
    return f"{_CLOSED}{_join(ranges)} in {name}{'' if is_late else ' yet'}{others}"


def describe_silence(name: str, ports: Iterable[int], *, is_seen: bool, is_late: bool) -> str:
    """Return the message for a container without other ports. `is_seen`: whether its sockets could be listed."""
    return describe_closed_ports(name, ports, is_late=is_late) + (_SILENT if is_seen else _UNSEEN)


def _join(words: Sequence[str]) -> str:
    more = f" and {len(words) - _MOST_NAMED} more" if len(words) > _MOST_NAMED else ""
    return ", ".join(words[:_MOST_NAMED]) + more


def is_about_ports(message: str) -> bool:
    """Return whether `describe_closed_ports` has written the message."""
    return message.startswith(_CLOSED)


def is_about_wrong_port(message: str) -> bool:
    """Return whether the message says that the program has started, and listens elsewhere."""
    return names_other_ports(message) and not is_about_slow_start(message)


def names_other_ports(message: str) -> bool:
    """Return whether the message names ports on which the program listens instead."""
    return is_about_ports(message) and _OTHERS in message and not message.endswith(_SILENT)


def is_about_slow_start(message: str) -> bool:
    """Return whether the message says that a port is still awaited, and what the program listens on meanwhile."""
    return is_about_ports(message) and " yet; " in message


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
