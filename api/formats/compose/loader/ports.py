"""Parses compose's short syntax for ports, ``[[IP:]PUBLISHED:]TARGET[/PROTOCOL]``, including ranges."""

import re
from typing import Any

from api.compose_syntax.errors import ComposeError

_SHORT_SYNTAX = re.compile(
    r"(?:(?:(?P<ip>\[[0-9a-fA-F:.]+\]|[^:\[\]]*):)?(?P<published>[0-9]{1,20}(?:-[0-9]{1,20})?|):)?"
    r"(?P<target>[0-9]{1,20}(?:-[0-9]{1,20})?)"
    r"(?:/(?P<protocol>\w+))?"
)


def expand_ports(short: str, place: str) -> list[dict[str, Any]]:
    """Expand a port's short syntax into one long-syntax entry per port. Raises ComposeError.

    `published` is omitted if the container engine chooses the host port.
    """
    match = _SHORT_SYNTAX.fullmatch(short.strip())
    if match is None:
        raise ComposeError(f"{place}: expected [[IP:]PUBLISHED:]TARGET[/PROTOCOL], got {short!r}")
    targets = _parse_port_range(match["target"], place)
    published = _parse_port_range(match["published"], place) if match["published"] else range(0)
    common: dict[str, Any] = {"mode": "ingress", "protocol": (match["protocol"] or "tcp").lower()}
    if match["ip"]:
        common["host_ip"] = match["ip"].strip("[]")
    if len(published) > 1 and len(targets) == 1:
        # Docker chooses a free port from this range.
        return [{**common, "target": targets[0], "published": match["published"]}]
    if published and len(published) != len(targets):
        raise ComposeError(f"{place}: the ranges {match['published']} and {match['target']} differ in length")
    if not published:
        return [{**common, "target": target} for target in targets]
    pairs = zip(targets, published, strict=True)
    return [{**common, "target": target, "published": str(port)} for target, port in pairs]


def count_ports(short: str) -> int:
    """Return the maximum number of ports that `expand_ports` produces for `short`, or 0 if it is invalid."""
    match = _SHORT_SYNTAX.fullmatch(short.strip())
    try:
        return 0 if match is None else len(_parse_port_range(match["target"], ""))
    except ComposeError:
        return 0


def _parse_port_range(text: str, place: str) -> range:
    first, _, last = text.partition("-")
    low, high = int(first), int(last or first)
    if not 0 <= low <= high <= 65535:
        raise ComposeError(f"{place}: expected ports up to 65535, and the first one of a range first, got {text!r}")
    return range(low, high + 1)
