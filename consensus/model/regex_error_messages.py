"""Rewrites validation errors so that they describe the expected format instead of quoting a regex."""

import re

from consensus.model.health_check import PORT_NAME_PATTERN
from consensus.model.namespace import NAME_PATTERN, REFERENCE_PATTERN

_REGEX_ERROR = re.compile(r"Expected `str` matching regex '(?P<pattern>.*)'")
_WORDS = re.compile(r"\(\?i\)\^\((?P<words>[\w|]+)\)\$")
"""Matches the regex of a field that accepts a fixed set of case-insensitive words."""
_NAME = "a name such as my-app: up to 63 of a-z, 0-9, . _ and -"
_PATTERN_DESCRIPTIONS = {
    NAME_PATTERN: _NAME,
    REFERENCE_PATTERN: _NAME,
    rf"^\*$|{NAME_PATTERN}": f"* or {_NAME}",
    PORT_NAME_PATTERN: "a number, or a port's name such as http",
    r"^/": "an absolute path such as /data",
    r"^/[^\s]*$": "a path without spaces, such as /health",
    r"^0?[0-7]{3}$": "an octal mode such as 0444",
    r"^0?[0-7]{1,4}$": "an octal mode such as 1777",
    r"^[a-z]([a-z0-9._-]*[a-z0-9])?\.[a-z]+$": "a vendor such as nvidia.com",
    r"^(sha256:[0-9a-f]{64})?$": "sha256: and 64 hexadecimal digits",
    r"^\d+(-\d+)?(,\d+(-\d+)?)*$": "numbers of CPUs, such as 0-3 or 1,3",
    r"^[a-zA-Z0-9][a-zA-Z0-9_.-]*$": "a name of letters, digits, . _ and -",
    r"^[a-zA-Z0-9]([a-zA-Z0-9._-]{0,61}[a-zA-Z0-9])?$": "a host name: up to 63 letters, digits, . _ and -",
}


def reword_regex_error(complaint: str) -> str:
    """Return msgspec's error message with a known regex replaced by a plain description.

    Other messages are returned unchanged.
    """
    match = _REGEX_ERROR.fullmatch(complaint)
    # msgspec prints the pattern with Python's backslash escaping.
    pattern = "" if match is None else match["pattern"].replace("\\\\", "\\")
    if words := _WORDS.fullmatch(pattern):
        return f"expected one of {', '.join(words['words'].split('|'))}"
    return f"expected {_PATTERN_DESCRIPTIONS[pattern]}" if pattern in _PATTERN_DESCRIPTIONS else complaint
