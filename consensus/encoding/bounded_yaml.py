"""The one place that loads YAML. A document is measured before anything is built of it.

The parser's events tell what each alias and merge key stands for, in time proportional to the text. They also tell the
depth: libyaml's composer recurses in C, and a deep document would end the process.

All functions raise yaml.YAMLError and `consensus.model.expansion.TooLarge`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import yaml

from consensus.model.expansion import (
    MAX_DEPTH,
    Allowance,
    TooLarge,
    check_depth,
    get_allowance,
)

FastLoader: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
MAX_KEY_CHARACTERS = 4096
"""Readers repeat a key in the path of each value below it."""
MAX_ITEMS = 100_000
"""Of one list or mapping. Counting up to the limit of all values takes seconds."""
_NO_BREAK = "\u00a0"
_NO_BREAK_AS_SYNTAX = re.compile(rf"(-|[\w./-]+:)?{_NO_BREAK}")


class MisleadingSpace(yaml.YAMLError):
    """A line has a tab or a no-break space where YAML needs a space. The message names the line."""


def check_spaces(text: str) -> None:
    """Raise MisleadingSpace if a line of valid YAML has a no-break space in its indentation, or after its key or dash.

    Web pages put these into what people copy. The parser takes them for text, and so builds another document.
    """
    if _NO_BREAK not in text:
        return
    lines = text.split("\n")
    for event in _parse(text, FastLoader):
        if isinstance(event, yaml.ScalarEvent) and not event.style and _NO_BREAK_AS_SYNTAX.match(event.value):
            mark: Any = event.start_mark
            if mark.line < len(lines) and not lines[mark.line][: mark.column].strip(" -"):
                raise MisleadingSpace(f"line {mark.line + 1}: expected a plain space, got a no-break space")


def _blame_spaces(text: str, error: yaml.MarkedYAMLError) -> None:
    """Raise MisleadingSpace if a character that looks like a space is near the error."""
    mark = error.problem_mark or error.context_mark
    if mark is None:
        return
    # A line with a no-break space is text, at which only the next line fails.
    for number, line in list(enumerate(text.split("\n"), 1))[max(0, mark.line - 1) : mark.line + 1]:
        if "\t" in line[: len(line) - len(line.lstrip())]:
            raise MisleadingSpace(f"line {number}: expected spaces before the text, got a tab")
        if _NO_BREAK in line:
            raise MisleadingSpace(f"line {number}: expected a plain space, got a no-break space")
        if number == mark.line + 1 and line[mark.column : mark.column + 1] == "\t":
            raise MisleadingSpace(f"line {number}: expected a plain space, got a tab")


class _Size:
    """What a node has with all aliases replaced. `height` is its number of levels."""

    def __init__(self, characters: int = 0, *, anchor: str | None = None, is_mapping: bool = False) -> None:
        self.characters = characters
        self.values = 1
        self.height = self.items = 0
        self.anchor = anchor
        self.is_mapping = is_mapping
        self.expects_key = is_mapping

    def add(self, child: _Size) -> None:
        if self.expects_key and child.characters > MAX_KEY_CHARACTERS:
            raise TooLarge(f"a key has more than the limit of {MAX_KEY_CHARACTERS} characters")
        self.items += not self.expects_key
        if self.items > MAX_ITEMS:
            raise TooLarge(f"a list or a mapping has more than {MAX_ITEMS:,} values (the limit)")
        self.characters += child.characters
        self.values += child.values - self.expects_key
        self.height = max(self.height, child.height + 1)
        self.expects_key = self.is_mapping and not self.expects_key


def _parse(text: str | bytes, loader_class: Any) -> Iterator[Any]:
    try:
        yield from yaml.parse(text, loader_class)
    except yaml.MarkedYAMLError as error:
        # Newer versions of libyaml have a higher limit of their own, which they may meet while they look ahead.
        if error.problem == "exceeded maximum nesting depth":
            check_depth(MAX_DEPTH + 1)
        if isinstance(text, str):
            _blame_spaces(text, error)
        raise


def _measure(text: str | bytes, loader_class: Any, allowance: Allowance) -> None:
    anchors: dict[str, _Size | None] = {}
    parents: list[_Size] = []
    event: Any
    for event in _parse(text, loader_class):
        try:
            _count(event, parents, anchors, allowance)
        except TooLarge as error:
            raise TooLarge(f"line {event.start_mark.line + 1}: {error}") from None


def _count(event: Any, parents: list[_Size], anchors: dict[str, _Size | None], allowance: Allowance) -> None:
    """Count one event of the document against the limits.

    `parents` are the open collections. `anchors` has None for those among them.
    """
    is_key = bool(parents) and parents[-1].expects_key
    size: _Size | None
    if isinstance(event, yaml.ScalarEvent):
        size = _Size(len(event.value), anchor=event.anchor)
        allowance.spend(size=size.characters, values=not is_key)
    elif isinstance(event, yaml.AliasEvent):
        # The composer reports an unknown alias.
        size = anchors.get(event.anchor or "", _Size())
        if size is None:
            raise TooLarge(f"nested too deeply: the alias {event.anchor!r} contains itself")
        allowance.spend(size=size.characters, values=size.values - is_key)
        check_depth(len(parents) + size.height)
    elif isinstance(event, yaml.CollectionStartEvent):
        parents.append(_Size(anchor=event.anchor, is_mapping=isinstance(event, yaml.MappingStartEvent)))
        if event.anchor is not None:
            anchors[event.anchor] = None
        allowance.spend(values=1)
        check_depth(len(parents))
        return
    elif isinstance(event, yaml.CollectionEndEvent):
        size = parents.pop()
    else:
        anchors.clear()
        return
    if size.anchor is not None:
        anchors[size.anchor] = size
    if parents:
        parents[-1].add(size)


@contextmanager
def open_loader(text: str | bytes, loader_class: Any, allowance: Allowance | None = None) -> Iterator[Any]:
    """Open a loader of `loader_class` for `text`, which is within the limits."""
    _measure(text, loader_class, allowance or get_allowance())
    loader = loader_class(text)
    try:
        yield loader
    finally:
        loader.dispose()


def load(text: str | bytes, loader_class: Any, allowance: Allowance | None = None) -> Any:
    """Return the only document in `text`."""
    with open_loader(text, loader_class, allowance) as loader:
        return loader.get_single_data()


def load_all(text: str | bytes, loader_class: Any) -> Iterator[Any]:
    """Yield all documents in `text`, which share the limits."""
    with open_loader(text, loader_class) as loader:
        while loader.check_data():
            yield loader.get_data()


def compose_all(text: str, allowance: Allowance) -> Iterator[yaml.Node]:
    """Yield the nodes of all documents in `text`."""
    with open_loader(text, FastLoader, allowance) as loader:
        while loader.check_node():
            yield loader.get_node()
