"""Evaluate kubectl label selectors. Does no I/O.

Examples: ``tier=web,env!=test``, ``env in (test, prod)``, ``tier`` and ``!tier``.
"""

import re
from collections.abc import Callable

_COMMA = re.compile(r",(?![^(]*\))")
_TERM = re.compile(
    r"(?P<lacks>!?)(?P<key>[\w./-]+)\s*(?:(?P<operator>==|=|!=)\s*(?P<value>[\w.-]*)|"
    r"(?P<choice>in|notin)\s*\((?P<values>[^()]*)\))?"
)


def matches_selector(selector: str, label: Callable[[str], str | None]) -> bool:
    """Return whether an object's labels match every term of `selector`.

    `label` looks up a label's value by its key. Raises ValueError if the selector is malformed.
    """
    # Evaluate every term, to catch malformed ones.
    held = [_matches_term(term.strip(), label) for term in _COMMA.split(selector)]
    return all(held)


def _matches_term(term: str, label: Callable[[str], str | None]) -> bool:
    match = _TERM.fullmatch(term)
    if match is None or (match["lacks"] and (match["operator"] or match["choice"])):
        raise ValueError(f"expected KEY=VALUE, KEY!=VALUE, KEY in (A, B), KEY or !KEY, got {term!r}")
    value = label(match["key"])
    if match["choice"]:
        return (value in [each.strip() for each in match["values"].split(",")]) == (match["choice"] == "in")
    if match["operator"]:
        return (value == match["value"]) == (match["operator"] != "!=")
    return (value is None) == bool(match["lacks"])
