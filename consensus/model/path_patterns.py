"""Path matching with ``.dockerignore`` syntax.

Follows moby/patternmatcher, which Docker and BuildKit use. The last pattern that matches a path or any of its parent
directories determines the result.
"""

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
    """A pattern is invalid. The message quotes the pattern."""


class PathPattern(Struct, frozen=True, dict=True):
    """One parsed pattern line.

    `text` is the normalized pattern without a leading ``!``, whose presence is recorded in `excludes`. `parts` holds
    one regular expression for each character or wildcard.
    """

    text: str
    parts: tuple[str, ...]
    stars: int
    excludes: bool

    @cached_property
    def _compiled_regex(self) -> re.Pattern[str]:
        """The regular expression for the whole pattern.

        It is compiled lazily, because API requests only validate patterns, and compiling takes far longer.
        """
        return re.compile("".join(self.parts), re.DOTALL)

    def matches(self, places: Sequence[str]) -> bool:
        """Return whether the pattern matches any of `places`: a path, followed by its parent directories."""
        # The regular expression backtracks over every way to split the path among the wildcards.
        if len(places) * (len(places[0]) + 1) ** min(self.stars, 20) <= _MAX_BACKTRACKING:
            return any(map(self._compiled_regex.fullmatch, places))
        return not _find_matching_prefix_lengths(self.parts, places[0]).isdisjoint(map(len, places))


def _find_matching_prefix_lengths(parts: Iterable[str], path: str) -> set[int]:
    """Return the lengths of all prefixes of `path` that match, in O(path length * pattern length) time."""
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
    """An ordered list of path patterns. A pattern that starts with ``!`` excludes earlier matches."""

    def __init__(self, lines: Iterable[str]) -> None:
        """Parse the lines, skipping empty lines and ``#`` comments. Raises PatternError."""
        self._patterns = [pattern for line in lines if (pattern := parse_pattern(line)) is not None]

    def match(self, path: str) -> bool:
        """Return whether the patterns match `path`, which is relative and separated by slashes."""
        places = [path]
        while "/" in places[-1]:
            places.append(places[-1].rpartition("/")[0])
        matched = False
        for pattern in self._patterns:
            if matched == pattern.excludes and pattern.matches(places):
                matched = not pattern.excludes
        return matched


def parse_pattern(line: str) -> PathPattern | None:
    """Parse one line, returning None for a comment or an empty line. Raises PatternError."""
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
        parts = _translate_to_regexes(text)
        # Only character classes can be invalid. Compiling a wide range would take milliseconds.
        for part in {part for part in parts if part[0] == "["}:
            _parser.parse(part)
        return PathPattern(text, parts, sum(part in _STARS for part in parts), excludes)
    except re.error as error:
        raise PatternError(f"pattern {line.strip()!r}: {error}") from None


def _translate_to_regexes(pattern: str) -> tuple[str, ...]:
    """Translate a pattern into a sequence of regular expressions.

    ``**`` matches any number of directories, while ``*`` and ``?`` match within one path component. A pattern such as
    ``**.log`` matches by suffix.
    """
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
