"""Regex-based path rewrites and URL redirects for HTTP routes.

Only the syntax that means the same in Go, PCRE and Python is accepted.
"""

import re
from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct

REDIRECT_STATUSES = (301, 302, 303, 307, 308)
GROUP_REFERENCE = re.compile(r"\$(?:([0-9])|\{([0-9])\})")
PATTERN_TOKEN = re.compile(
    r"^\(\?i\)|\((?:\?:)?|[|^$]|\)(?:[*+?]\??)?"
    r"|(?:\[(?!\^\])\^?(?:(?!--|&&|~~|\|\|)[^]\[\\]|\\[\WdwsDWS])+\]|\\[\WdwsDWS]|[^\\\[*+?{])"
    r"(?P<repeat>(?:[*+?]|\{[0-9]{1,2}(?:,[0-9]{0,2})?\})\??)?",
    re.ASCII,
)
"""Matches one token of a pattern: a parenthesis, an anchor, or a character or class with its quantifier (`repeat`)."""
_CHARACTERS = re.compile(r"[!#$&(-~]+")
"""The characters allowed in a pattern. `%` is excluded because a percent-encoded byte has several spellings."""
_PATH_TEXT = re.compile(r"([A-Za-z0-9._~!&()*+,;=:@/-]|%[0-9A-Fa-f]{2})*")
_URL_TEXT = re.compile(r"([A-Za-z0-9._~!&()*+,;=:@/?#-]|%[0-9A-Fa-f]{2})*")
_MAX_GROUPS, _MAX_REFERENCES = 9, 6
"""HAProxy captures nine groups, and a replacement must fit into its buffer."""
_Pattern = Annotated[str, Meta(min_length=1, max_length=512)]
_Replacement = Annotated[str, Meta(max_length=1024)]


class PathRewrite(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Rewrites the path that is sent to replicas. The query string is unchanged.

    Attributes:
        pattern: a regular expression for the path, such as ``^/old/(.*)``.
        to: replaces each match, such as ``/new/$1``.
    """

    pattern: _Pattern
    to: _Replacement

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        return _find_replacement_problems(self.pattern, self.to, _PATH_TEXT, "a path such as /new/$1")


class PatternRedirect(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Redirects requests by regex replacement on the URL. It applies only if the replacement changes the URL.

    Attributes:
        pattern: a regular expression for the URL with its query and without a port, such as
            ``^https://[^/]+/blog/(.*)``.
        to: replaces each match, such as ``https://blog.example.com/$1``.
        status: 301 or 308 for a permanent redirect; 302, 303 or 307 for a temporary one.
    """

    pattern: _Pattern
    to: _Replacement
    status: int = 308

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        yield from _find_replacement_problems(
            self.pattern, self.to, _URL_TEXT, "an address such as https://example.com/$1"
        )
        if self.status not in REDIRECT_STATUSES:
            yield "status", f"expected 301, 302, 303, 307 or 308, got {self.status}"


def validate_and_count_regex_groups(pattern: str) -> int:
    """Return the number of capturing groups. Raises ValueError if `pattern` is not allowed in a route."""
    if len(pattern) > 512 or not _CHARACTERS.fullmatch(pattern):
        raise ValueError(f"expected up to 512 ASCII characters, without spaces, quotes and %, got {pattern[:100]!r}")
    position = 0
    while position < len(pattern):
        if (token := PATTERN_TOKEN.match(pattern, position)) is None:
            raise ValueError(f"expected characters, classes, groups, | and repeats, got {pattern[position:][:100]!r}")
        position = token.end()
    if pattern.count("(") > 50:
        raise ValueError("expected at most 50 brackets")
    try:
        groups = re.compile(pattern).groups
    except re.error as error:
        raise ValueError(f"expected a regular expression: {error}") from None
    if groups > _MAX_GROUPS:
        raise ValueError(f"expected at most {_MAX_GROUPS} capturing groups, got {groups}")
    return groups


def _find_replacement_problems(pattern: str, to: str, text: re.Pattern[str], example: str) -> Iterator[tuple[str, str]]:
    try:
        groups = validate_and_count_regex_groups(pattern)
    except ValueError as error:
        yield "pattern", str(error)
        return
    numbers = [int(bare or braced) for bare, braced in GROUP_REFERENCE.findall(to)]
    if not text.fullmatch(GROUP_REFERENCE.sub("/", to)):
        yield "to", f"expected {example}, with other characters as %XX, got {to[:100]!r}"
    elif max(numbers, default=0) > groups:
        yield "to", f"expected one of the pattern's {groups} groups, got ${max(numbers)}"
    elif len(numbers) > _MAX_REFERENCES:
        yield "to", f"expected at most {_MAX_REFERENCES} references to groups"
