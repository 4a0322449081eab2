"""Limits on how far a user's document may expand while it is parsed, against "billion laughs" attacks.

Aliases, variables, includes and ranges let a few bytes expand to gigabytes. Every parser charges its output to an
`ExpansionBudget` (a per-document budget) before it creates that output. All allowances of one API request also share a
request budget, so that many documents, or many passes over one document, cannot multiply the limits.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from msgspec import Struct, structs

MAX_BYTES = 16 * 1024 * 1024
"""The maximum size of an expanded document.

This is four times the largest request. Kubernetes stores no object above 1.5 MiB.
"""
MAX_RESPONSE_BYTES = 32 * 1024 * 1024
"""The maximum response size for requests that combine many queries: batches and GraphQL."""
MAX_VALUES = 1_000_000
MAX_REQUEST_BYTES = 6 * MAX_BYTES
MAX_REQUEST_VALUES = 6 * MAX_VALUES
"""The per-request limits are higher than the per-document limits, because one document is counted at each stage of its
processing: as a template, as a compose project and as specs.
"""
MAX_DEPTH = 100
"""The maximum nesting depth. The deepest real documents, Kubernetes CRD schemas, have about 50 levels."""


class TooLarge(ValueError):
    """A document exceeds an expansion limit. The message names the limit."""


class ExpansionBudget:
    """The budget of bytes and values for one document, including everything that it refers to.

    `growth` names the cause of expansion for error messages, such as ``aliases and variables``.
    """

    def __init__(self, growth: str = "aliases", *, max_bytes: int = MAX_BYTES, max_values: int = MAX_VALUES) -> None:
        self._growth = growth
        self._max_bytes, self._max_values = max_bytes, max_values
        self._bytes = self._values = 0

    def spend(self, *, size: int = 0, values: int = 0) -> None:
        """Charge `size` bytes or characters, and `values` parsed values (or equally cheap steps).

        Raises TooLarge.
        """
        self._bytes += size
        self._values += values
        if self._bytes > self._max_bytes:
            raise TooLarge(f"more than {self._max_bytes >> 20} MiB (the limit), {self._growth} included")
        if self._values > self._max_values:
            raise TooLarge(f"more than {self._max_values:,} values (the limit), {self._growth} included")
        if (budget := _request.get()) is not None and budget is not self:
            budget.spend(size=size, values=values)

    def spend_text(self, text: str) -> str:
        """Charge for a string that is about to be copied, and return it. Raises TooLarge."""
        self.spend(size=len(text), values=1)
        return text

    def spend_tree(self, tree: Any) -> None:
        """Charge for a tree of mappings, lists and Structs, counting shared parts each time. Raises TooLarge."""
        level, depth = [tree], 0
        while level:
            check_nesting_depth(depth)
            inner: list[Any] = []
            for value in level:
                if isinstance(value, str | bytes):
                    self.spend(size=len(value))
                elif children := list(_get_child_values(value)):
                    keys = value if isinstance(value, Mapping) else ()
                    self.spend(size=sum(len(key) for key in keys if isinstance(key, str)), values=len(children))
                    inner += children
            level, depth = inner, depth + 1


_request: ContextVar[ExpansionBudget | None] = ContextVar("request_budget", default=None)
_document: ContextVar[ExpansionBudget | None] = ContextVar("document_allowance", default=None)


@contextmanager
def limit_request_expansion() -> Iterator[None]:
    """Apply one shared request budget to all allowances in this task, and in the tasks and threads it starts."""
    budget = ExpansionBudget("all documents of the request", max_bytes=MAX_REQUEST_BYTES, max_values=MAX_REQUEST_VALUES)
    token = _request.set(budget)
    try:
        yield
    finally:
        _request.reset(token)


@contextmanager
def limit_document_expansion(growth: str) -> Iterator[None]:
    """Set the allowance that `get_expansion_budget` and `spend` use within a block or a synchronous function.

    Raises TooLarge if the allowance is exceeded.
    """
    allowance = ExpansionBudget(growth)
    token = _document.set(allowance)
    try:
        yield
        # Check again: a lenient parser may have mistaken TooLarge for a syntax error, and skipped that part.
        allowance.spend()
    finally:
        _document.reset(token)


def get_expansion_budget(growth: str = "aliases") -> ExpansionBudget:
    """Return the allowance of the enclosing `limit_document_expansion`, or else a new one."""
    return _document.get() or ExpansionBudget(growth)


def spend(*, size: int = 0, values: int = 1) -> None:
    """Charge the current allowance (see `get_expansion_budget`). Raises TooLarge."""
    get_expansion_budget().spend(size=size, values=values)


def check_nesting_depth(depth: int) -> None:
    """Raise TooLarge if `depth` exceeds the maximum nesting depth."""
    if depth > MAX_DEPTH:
        raise TooLarge(f"nested too deeply: more than the limit of {MAX_DEPTH} levels")


def check_json_nesting_depth(tree: Any) -> None:
    """Raise TooLarge if decoded JSON is nested so deeply that walking it could overflow the stack."""
    level, depth = [tree], 0
    while level := [child for value in level for child in _get_child_values(value) if isinstance(child, _NESTED)]:
        depth += 1
        check_nesting_depth(depth)


_NESTED = (dict, list, tuple, Struct)


def _get_child_values(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    if isinstance(value, list | tuple):
        return value
    return structs.astuple(value) if isinstance(value, Struct) else ()
