"""Limits on what a user's document may grow to while it is read.

Aliases, variables, includes and ranges let a few bytes stand for gigabytes. Every reader counts what it makes against
one `Allowance`, before it makes it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Struct, structs

MAX_BYTES = 16 * 1024 * 1024
"""Four times the largest request. Kubernetes stores no object above 1.5 MiB."""
MAX_ANSWER_BYTES = 32 * 1024 * 1024
"""For requests that ask many things at once: batches and GraphQL."""
MAX_VALUES = 1_000_000
MAX_DEPTH = 100
"""Schemas in custom resource definitions, the deepest real documents, have about 50 levels."""


class TooLarge(ValueError):
    """A document exceeds a limit, which the text names."""


class Allowance:
    """What is left of the limits for one document with all that it refers to.

    `growth` says what makes this kind of document grow, such as ``aliases and variables``.
    """

    def __init__(self, growth: str = "aliases", *, max_bytes: int = MAX_BYTES, max_values: int = MAX_VALUES) -> None:
        self._growth = growth
        self._max_bytes, self._max_values = max_bytes, max_values
        self._bytes = self._values = 0

    def spend(self, *, size: int = 0, values: int = 0) -> None:
        """Counts `size` bytes or characters, and a number of values or equally cheap steps. Raises TooLarge."""
        self._bytes += size
        self._values += values
        if self._bytes > self._max_bytes:
            raise TooLarge(f"more than {self._max_bytes >> 20} MiB (the limit), {self._growth} included")
        if self._values > self._max_values:
            raise TooLarge(f"more than {self._max_values:,} values (the limit), {self._growth} included")

    def spend_text(self, text: str) -> str:
        """Counts a text that is about to be copied, and returns it. Raises TooLarge."""
        self.spend(size=len(text), values=1)
        return text

    def spend_tree(self, tree: Any) -> None:
        """Counts nested mappings, lists and Structs; a part counts as often as it occurs. Raises TooLarge."""
        level, depth = [tree], 0
        while level:
            check_depth(depth)
            inner: list[Any] = []
            for value in level:
                if isinstance(value, str | bytes):
                    self.spend(size=len(value))
                elif children := list(_children(value)):
                    keys = value if isinstance(value, Mapping) else ()
                    self.spend(size=sum(len(key) for key in keys if isinstance(key, str)), values=len(children))
                    inner += children
            level, depth = inner, depth + 1


def check_depth(depth: int) -> None:
    """Raises TooLarge."""
    if depth > MAX_DEPTH:
        raise TooLarge(f"nested too deeply: more than the limit of {MAX_DEPTH} levels")


def check_nesting(tree: Any) -> None:
    """Raises TooLarge if decoded JSON is so deep that code which walks it could run out of stack."""
    level, depth = [tree], 0
    while level := [child for value in level for child in _children(value) if isinstance(child, _NESTED)]:
        depth += 1
        check_depth(depth)


_NESTED = (dict, list, tuple, Struct)


def _children(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    if isinstance(value, list | tuple):
        return value
    return structs.astuple(value) if isinstance(value, Struct) else ()
