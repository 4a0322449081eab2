"""Patterns of paths with the syntax of ``.dockerignore``.

Source: moby/patternmatcher, with which Docker and BuildKit read them. The last pattern that matches a path, or one of
its directories, decides.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Sequence
from functools import cached_property
from re import _parser  # type: ignore[attr-defined]

from msgspec import Struct

_ANYTHING, _DIRECTORIES, _IN_ONE_NAME = _STARS = ".*", "(.*/)?", "[^/]*"
_MAX_BACKTRACKING = 1_000_000
_CLASS = re.compile(r"(?:\\.|[^\\])(?:\\.|[^\\\]])*\]", re.DOTALL)
"""The rest of a character class, after its opening bracket."""
_SPECIAL = re.compile(r"[*?\[\]\\]")


class PatternError(ValueError):
    """A pattern is wrong; the text names it."""


class Pattern(Struct, frozen=True, dict=True):
    """One line. `text` is its normalized path, without the ``!`` that `excludes` stands for.

    `parts` are the regular expressions of the pattern's characters and wildcards.
    """

    text: str
    parts: tuple[str, ...]
    stars: int
    excludes: bool

    @cached_property
    def _whole(self) -> re.Pattern[str]:
        """Compiled at its first use, because requests only validate patterns, and compiling takes far longer."""
        return re.compile("".join(self.parts), re.DOTALL)

    def matches(self, places: Sequence[str]) -> bool:
        """Whether one of `places` matches: a path, followed by any of its directories."""
        # The regular expression tries every way to share the path among the stars.
        if len(places) * (len(places[0]) + 1) ** min(self.stars, 20) <= _MAX_BACKTRACKING:
            return any(map(self._whole.fullmatch, places))
        return not _find_ends(self.parts, places[0]).isdisjoint(map(len, places))


def _find_ends(parts: Iterable[str], path: str) -> set[int]:
    """The lengths of the beginnings of `path` that match, in time proportional to the path times the pattern."""
    ends = {0}
    for part in parts:
        if not ends:
            break
        if part == _ANYTHING:
            ends = set(range(min(ends), len(path) + 1))
        elif part == _DIRECTORIES:
            ends |= {at + 1 for at in range(min(ends), len(path)) if path[at] == "/"}
        elif part == _IN_ONE_NAME:
            for at in range(min(ends), len(path)):
                if at in ends and path[at] != "/":
                    ends.add(at + 1)
        else:
            character = re.compile(part, re.DOTALL)
            ends = {at + 1 for at in ends if character.match(path, at)}
    return ends


class PathPatterns:
    """Patterns that begin with ``!`` take away what earlier ones match."""

    def __init__(self, lines: Iterable[str]) -> None:
        """Empty lines and those with ``#`` at their beginning are left out. Raises PatternError."""
        self._patterns = [pattern for line in lines if (pattern := parse_pattern(line)) is not None]

    def match(self, path: str) -> bool:
        """`path` is relative, with slashes."""
        places = [path]
        while "/" in places[-1]:
            places.append(places[-1].rpartition("/")[0])
        matched = False
        for pattern in self._patterns:
            if matched == pattern.excludes and pattern.matches(places):
                matched = not pattern.excludes
        return matched


def parse_pattern(line: str) -> Pattern | None:
    """Return None for a comment or an empty line. Raises PatternError."""
    text = line.strip()
    if not text or line.startswith("#"):
        return None
    excludes = text.startswith("!")
    text = text.removeprefix("!").strip()
    if not text:
        raise PatternError(f"expected a pattern after `!`, got {line.strip()!r}")
    text = posixpath.normpath(text)
    text = text.lstrip("/") or text
    try:
        parts = _translate(text)
        # Only character classes can be invalid. Compiling a wide range would take milliseconds.
        for part in {part for part in parts if part[0] == "["}:
            _parser.parse(part)
        return Pattern(text, parts, sum(part in _STARS for part in parts), excludes)
    except re.error as error:
        raise PatternError(f"pattern {line.strip()!r}: {error}") from None


def _translate(pattern: str) -> tuple[str, ...]:
    """``**`` is any number of directories, ``*`` and ``?`` are within one. ``**.log`` matches by the suffix."""
    if pattern.startswith("**") and not pattern.startswith("**/") and not _SPECIAL.search(pattern, 2):
        return (_ANYTHING, *map(re.escape, pattern[2:]))
    parts, position = [], 0
    while position < len(pattern):
        char = pattern[position]
        position += 1
        if char == "*" and pattern[position : position + 1] == "*":
            position += 1
            if pattern[position : position + 1] == "/":
                position += 1
            parts.append(_ANYTHING if position == len(pattern) else _DIRECTORIES)
        elif char == "*":
            parts.append(_IN_ONE_NAME)
        elif char == "?":
            parts.append("[^/]")
        elif char == "[" and (found := _CLASS.match(pattern, position)):
            # Python reserves these characters for set operations, and warns about them.
            parts.append("[" + re.sub(r"(\\.)|([\[&|~])", lambda match: match[1] or f"\\{match[2]}", found[0]))
            position = found.end()
        elif char == "\\" and position < len(pattern):
            parts.append(re.escape(pattern[position]))
            position += 1
        else:
            parts.append(re.escape(char))
    return tuple(parts)
