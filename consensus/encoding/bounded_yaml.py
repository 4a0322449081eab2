"""Loads YAML with size and depth limits. All YAML in Hivemind is loaded through this module.

A document is measured before any objects are built from it. The parser's events reveal the expanded size of each alias
and merge key, in time proportional to the text. They also reveal the depth, which matters because libyaml's composer
recurses in C and a deep document would crash the process.

All functions may raise yaml.YAMLError and `consensus.encoding.expansion_limits.TooLarge`.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import yaml

from consensus.encoding.expansion_limits import (
    MAX_DEPTH,
    ExpansionBudget,
    TooLarge,
    check_nesting_depth,
    get_expansion_budget,
)

FastLoader: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
MAX_KEY_CHARACTERS = 4096
"""The maximum key length.

It matters because code that reads a document repeats a key in the path of every value below it.
"""
MAX_ITEMS = 100_000
"""The maximum number of items in one list or mapping.

Without it, a huge list would be parsed for seconds before it reached the limit on the total number of values.
"""
_NO_BREAK = "\u00a0"
_NO_BREAK_AS_SYNTAX = re.compile(rf"(-|[\w./-]+:)?{_NO_BREAK}")


class MisleadingSpace(yaml.YAMLError):
    """A line has a tab or a no-break space where YAML needs a space. The message names the line."""


def refuse_no_break_spaces(text: str) -> None:
    """Raise `MisleadingSpace` if valid YAML has a no-break space in an indentation, or after a key or dash.

    Text copied from web pages often has these. The parser treats them as text, and so builds a different document.
    """
    if _NO_BREAK not in text:
        return
    lines = text.split("\n")
    for event in _parse_events(text, FastLoader):
        if isinstance(event, yaml.ScalarEvent) and not event.style and _NO_BREAK_AS_SYNTAX.match(event.value):
            mark: Any = event.start_mark
            if mark.line < len(lines) and not lines[mark.line][: mark.column].strip(" -"):
                raise MisleadingSpace(f"line {mark.line + 1}: expected a plain space, got a no-break space")


def _raise_if_invalid_whitespace(text: str, error: yaml.MarkedYAMLError) -> None:
    """Raise `MisleadingSpace` if there is a tab or no-break space near the parse error."""
    mark = error.problem_mark or error.context_mark
    if mark is None:
        return
    # Also check the previous line: a line with a no-break space parses as text, so only the next line fails.
    for number, line in list(enumerate(text.split("\n"), 1))[max(0, mark.line - 1) : mark.line + 1]:
        if "\t" in line[: len(line) - len(line.lstrip())]:
            raise MisleadingSpace(f"line {number}: expected spaces before the text, got a tab")
        if _NO_BREAK in line:
            raise MisleadingSpace(f"line {number}: expected a plain space, got a no-break space")
        if number == mark.line + 1 and line[mark.column : mark.column + 1] == "\t":
            raise MisleadingSpace(f"line {number}: expected a plain space, got a tab")


class _ExpandedSize:
    """The size of a YAML node with all aliases expanded. `height` is its nesting depth."""

    def __init__(self, characters: int = 0, *, anchor: str | None = None, is_mapping: bool = False) -> None:
        self.characters = characters
        self.values = 1
        self.height = self.items = 0
        self.anchor = anchor
        self.is_mapping = is_mapping
        self.expects_key = is_mapping

    def add(self, child: _ExpandedSize) -> None:
        if self.expects_key and child.characters > MAX_KEY_CHARACTERS:
            raise TooLarge(f"a key has more than the limit of {MAX_KEY_CHARACTERS} characters")
        self.items += not self.expects_key
        if self.items > MAX_ITEMS:
            raise TooLarge(f"a list or a mapping has more than {MAX_ITEMS:,} values (the limit)")
        self.characters += child.characters
        self.values += child.values - self.expects_key
        self.height = max(self.height, child.height + 1)
        self.expects_key = self.is_mapping and not self.expects_key


def _parse_events(text: str | bytes, loader_class: Any) -> Iterator[Any]:
    try:
        yield from yaml.parse(text, loader_class)
    except yaml.MarkedYAMLError as error:
        # Newer versions of libyaml have a higher limit of their own, which they may meet while they look ahead.
        if error.problem == "exceeded maximum nesting depth":
            check_nesting_depth(MAX_DEPTH + 1)
        if isinstance(text, str):
            _raise_if_invalid_whitespace(text, error)
        raise


def _check_document_limits(text: str | bytes, loader_class: Any, allowance: ExpansionBudget) -> None:
    anchors: dict[str, _ExpandedSize | None] = {}
    parents: list[_ExpandedSize] = []
    event: Any
    for event in _parse_events(text, loader_class):
        try:
            _count_parser_event(event, parents, anchors, allowance)
        except TooLarge as error:
            raise TooLarge(f"line {event.start_mark.line + 1}: {error}") from None


def _count_parser_event(
    event: Any, parents: list[_ExpandedSize], anchors: dict[str, _ExpandedSize | None], allowance: ExpansionBudget
) -> None:
    """Count one parser event against the limits.

    `parents` are the collections that are still open. Their anchors map to None in `anchors`.
    """
    is_key = bool(parents) and parents[-1].expects_key
    size: _ExpandedSize | None
    if isinstance(event, yaml.ScalarEvent):
        size = _ExpandedSize(len(event.value), anchor=event.anchor)
        allowance.spend(size=size.characters, values=not is_key)
    elif isinstance(event, yaml.AliasEvent):
        # The composer reports an unknown alias.
        size = anchors.get(event.anchor or "", _ExpandedSize())
        if size is None:
            raise TooLarge(f"nested too deeply: the alias {event.anchor!r} contains itself")
        allowance.spend(size=size.characters, values=size.values - is_key)
        check_nesting_depth(len(parents) + size.height)
    elif isinstance(event, yaml.CollectionStartEvent):
        parents.append(_ExpandedSize(anchor=event.anchor, is_mapping=isinstance(event, yaml.MappingStartEvent)))
        if event.anchor is not None:
            anchors[event.anchor] = None
        allowance.spend(values=1)
        check_nesting_depth(len(parents))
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
def open_loader(text: str | bytes, loader_class: Any, allowance: ExpansionBudget | None = None) -> Iterator[Any]:
    """Check `text` against the limits, and yield a loader of `loader_class` for it."""
    _check_document_limits(text, loader_class, allowance or get_expansion_budget())
    loader = loader_class(text)
    try:
        yield loader
    finally:
        loader.dispose()


def load(text: str | bytes, loader_class: Any, allowance: ExpansionBudget | None = None) -> Any:
    """Return the only document in `text`."""
    with open_loader(text, loader_class, allowance) as loader:
        return loader.get_single_data()


def load_all(text: str | bytes, loader_class: Any) -> Iterator[Any]:
    """Yield all documents in `text`, which share the limits."""
    with open_loader(text, loader_class) as loader:
        while loader.check_data():
            yield loader.get_data()


def compose_all(text: str, allowance: ExpansionBudget) -> Iterator[yaml.Node]:
    """Yield the nodes of all documents in `text`."""
    with open_loader(text, FastLoader, allowance) as loader:
        while loader.check_node():
            yield loader.get_node()
