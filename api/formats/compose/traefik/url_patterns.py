"""A small regex engine for applying the patterns in Traefik labels to URLs. Pure.

It can match a single URL, or symbolically all URLs of a domain at once. Python's `re` cannot do the latter, and a
user's pattern could keep it backtracking for hours. Only a subset of Go's syntax is supported: characters, classes,
groups, `|`, `?`, anchors, and `*` or `+` after a single character or class.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Literal

from msgspec import Struct

from consensus.encoding.expansion_limits import check_nesting_depth, spend

ANY_SUFFIX = "\0"
"""A wildcard character that stands for any suffix when it ends a URL."""
_TOKEN = re.compile(
    r"\(\?:|[()|^$?]|(?P<atom>\[\^?(?:[^]\[\\]|\\[\Wdw])+\]|\\[\Wdw]|[^\\\[*+{])(?P<run>[*+])?",
    re.ASCII,
)
_RANGE = re.compile(r"(\\.|.)(?:-([^\\]))?", re.DOTALL)
_CLASSES = {r"\d": [("0", "9")], r"\w": [("0", "9"), ("A", "Z"), ("a", "z"), ("_", "_")]}
_REFERENCE = re.compile(r"\$(?:\{(\w+)\}|(\w+))", re.ASCII)
_MAX_PATTERN_LENGTH, _MAX_BRANCHES, _MAX_STEPS = 300, 32, 20_000


class Unreadable(ValueError):
    """The pattern uses unsupported syntax, or its result depends on the suffix that `ANY_SUFFIX` stands for."""


class _PatternElement(Struct, frozen=True):
    """One element of a parsed pattern.

    It is a character in `ranges`, a run of any number of such characters, an anchor, or a parenthesis of group
    `number`.
    """

    kind: Literal["one", "run", "^", "$", "(", ")"]
    ranges: tuple[tuple[str, str], ...] = ()
    is_negated: bool = False
    number: int = 0

    @property
    def is_dot(self) -> bool:
        return self.is_negated and not self.ranges

    def matches_character(self, character: str) -> bool:
        return any(low <= character <= high for low, high in self.ranges) is not self.is_negated


_Branch = tuple[_PatternElement, ...]
_GroupBoundaries = tuple[tuple[int, int], ...]


class UrlPattern:
    """A regex, parsed into a list of alternatives. All methods may raise Unreadable."""

    def __init__(self, text: str) -> None:
        self._tokens = list(_TOKEN.finditer(text[:_MAX_PATTERN_LENGTH]))
        if not text or sum(len(token[0]) for token in self._tokens) != len(text):
            raise Unreadable("its pattern is not understood")
        self._groups = self._steps = 0
        self._branches = self._parse_alternatives(0)
        if self._tokens:
            raise Unreadable("its pattern is not understood")
        spend(values=sum(map(len, self._branches)) // 10)

    def substitute(self, url: str, replacement: str) -> str | None:
        """Return `url` with the first match replaced as in Go, or None if the pattern does not match."""
        self._steps = 0
        try:
            for start in range(len(url.removesuffix(ANY_SUFFIX))):
                for branch in self._branches:
                    if (found := self._match_elements_at(branch, url, start, ())) is not None:
                        return url[:start] + _expand_group_references(replacement, url, start, *found) + url[found[0] :]
        finally:
            spend(values=self._steps // 100)
        if url.endswith(ANY_SUFFIX) and not all(map(_matches_only_at_start, self._branches)):
            raise Unreadable("its pattern depends on the path")
        return None

    def list_literal_paths(self) -> list[tuple[str, bool]]:
        """Return the literal paths that follow the domain in the pattern.

        Each path is paired with whether it is anchored at the end.
        """
        paths = []
        for branch in self._branches:
            items = [item for item in branch if item.kind not in "^()"]
            is_whole = bool(items) and items[-1].kind == "$"
            text = "".join(map(_get_literal_character, items[: len(items) - is_whole]))
            _, slash, path = (text.partition("://")[2] or text).partition("/")
            if ANY_SUFFIX in path or not (slash or is_whole) or (not slash and any(each.is_dot for each in items[-2:])):
                raise Unreadable("its pattern depends on the path")
            paths += [(f"/{path}", is_whole)] if slash else []
        return list(dict.fromkeys(paths))

    def _parse_alternatives(self, depth: int) -> list[_Branch]:
        """Parse up to the end of the current group, and return its alternatives in Go's order of preference."""
        check_nesting_depth(depth)
        done: list[_Branch] = []
        branches: list[_Branch] = [()]
        while self._tokens and self._tokens[0][0] != ")":
            token = self._tokens.pop(0)
            if token[0] == "|":
                done, branches = done + branches, [()]
                continue
            options = self._parse_atom_or_group(token, depth)
            if self._tokens and self._tokens[0][0] == "?" and not token["run"]:
                self._tokens.pop(0)
                options.append(())
            branches = [branch + option for branch in branches for option in options]
            if len(done) + len(branches) > _MAX_BRANCHES:
                raise Unreadable("its pattern has too many alternatives")
        return done + branches

    def _parse_atom_or_group(self, token: re.Match[str], depth: int) -> list[_Branch]:
        if token["atom"]:
            one = _read_atom(token["atom"])
            run = _PatternElement("run", one.ranges, one.is_negated)
            return [(run,) if token["run"] == "*" else (one, run) if token["run"] else (one,)]
        if token[0] in "^$":
            return [(_PatternElement("^" if token[0] == "^" else "$"),)]
        number = self._groups = self._groups + (token[0] == "(")
        inner = self._parse_alternatives(depth + 1)
        if token[0] == "?" or not self._tokens:
            raise Unreadable("its pattern is not understood")
        self._tokens.pop(0)
        if token[0] != "(":
            return inner
        return [(_PatternElement("(", number=number), *branch, _PatternElement(")", number=number)) for branch in inner]

    def _match_elements_at(
        self, items: Sequence[_PatternElement], url: str, at: int, marks: _GroupBoundaries
    ) -> tuple[int, _GroupBoundaries] | None:
        """Match `items` at position `at`, and return the match's end and the group boundaries, or None."""
        for i, item in enumerate(items):
            self._steps += 1
            if self._steps > _MAX_STEPS:
                raise Unreadable("its pattern is too complex")
            if item.kind in "()":
                marks += ((item.number, at),)
            elif item.kind == "^":
                if at:
                    return None
            elif item.kind == "run":
                return self._match_repetition(item, items[i + 1 :], url, at, marks)
            elif url[at:] == ANY_SUFFIX:
                # `/(.+)` is treated as `/(.*)`.
                if not (item.is_dot and items[i + 1 : i + 2] and items[i + 1].kind == "run" and items[i + 1].is_dot):
                    raise Unreadable("its pattern depends on the path")
            elif item.kind == "$":
                if at < len(url):
                    return None
            elif at < len(url) and item.matches_character(url[at]):
                at += 1
            else:
                return None
        return at, marks

    def _match_repetition(
        self, run: _PatternElement, rest: Sequence[_PatternElement], url: str, at: int, marks: _GroupBoundaries
    ) -> tuple[int, _GroupBoundaries] | None:
        end = at
        while end < len(url) and run.matches_character(url[end]) and url[end] != ANY_SUFFIX:
            end += 1
        self._steps += end - at
        if url[end:] == ANY_SUFFIX:
            if not run.is_dot or any(item.kind not in "()$" for item in rest):
                raise Unreadable("its pattern depends on the path")
            end += 1
        found = (self._match_elements_at(rest, url, each, marks) for each in range(end, at - 1, -1))
        return next(filter(None, found), None)


def _read_atom(text: str) -> _PatternElement:
    if text == ".":
        return _PatternElement("one", is_negated=True)
    is_negated = text.startswith("[^")
    inner = text[1 + is_negated : -1] if text[0] == "[" else text
    return _PatternElement("one", tuple(_list_character_ranges(inner)), is_negated)


def _list_character_ranges(text: str) -> Iterator[tuple[str, str]]:
    for low, high in _RANGE.findall(text):
        yield from _CLASSES.get(low, [(low[-1], high or low[-1])])


def _get_literal_character(item: _PatternElement) -> str:
    """Return the literal character that `item` matches, or `ANY_SUFFIX` if it matches several.

    A dot counts as literal, because authors rarely escape dots.
    """
    if item.kind == "one" and item.is_dot:
        return "."
    is_single = item.kind == "one" and not item.is_negated and len({end for pair in item.ranges for end in pair}) == 1
    return item.ranges[0][0] if is_single else ANY_SUFFIX


def _matches_only_at_start(branch: _Branch) -> bool:
    """Return whether the branch is anchored or begins with a scheme, and so is not meant to match within a path."""
    items = [item for item in branch if item.kind not in "()"]
    return bool(items) and (items[0].kind == "^" or "".join(map(_get_literal_character, items[:4])) == "http")


def _expand_group_references(replacement: str, url: str, start: int, end: int, marks: _GroupBoundaries) -> str:
    """Substitute groups into `replacement`. As in Go, `$1x` names the group `1x`, and an unknown group is empty."""

    def fill(reference: re.Match[str]) -> str:
        name = reference[1] or reference[2]
        span = [start, end] if name == "0" else [at for number, at in marks if str(number) == name]
        spend(size=len(url))
        return url[span[0] : span[1]] if span else ""

    return _REFERENCE.sub(fill, replacement)
