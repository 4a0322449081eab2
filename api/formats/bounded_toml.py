"""Parses untrusted TOML within the size and depth limits of `consensus.encoding.expansion_limits`."""

import re
import tomllib
from typing import Any

from consensus.encoding.expansion_limits import check_nesting_depth, get_expansion_budget

_PART = r"""(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')"""
_KEY = re.compile(
    rf"(?:^[ \t]*+(?P<table>\[{{0,2}}+)|[{{,])[ \t]*+(?=(?P<key>{_PART}(?:[ \t]*+\.[ \t]*+{_PART})*+))", re.MULTILINE
)
"""Matches table headers and keys. It also matches inside strings, which only overestimates the size."""
_END_OF_KEY = re.compile(r"[ \t]*+[=\]]")
_VALUES_PER_TABLE = 25


def load(text: str) -> dict[str, Any]:
    """Parse TOML. Raises ValueError (including TooLarge if a limit is exceeded) or RecursionError."""
    allowance = get_expansion_budget()
    # tomllib keeps each prefix of a dotted key, so its memory grows with the square of the key's length.
    for found in _KEY.finditer(text):
        if found["table"] or "." in found["key"]:
            tables = sum(1 for _ in re.finditer(_PART, found["key"])) - (not found["table"])
            check_nesting_depth(tables)
            if _END_OF_KEY.match(text, found.end("key")):
                allowance.spend(values=_VALUES_PER_TABLE * tables)
    return tomllib.loads(text)
