"""How the State declares a table: beside the type of its field, in one place."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from msgspec import Struct


@dataclass(frozen=True, kw_only=True)
class Table:
    """A table of the State.

    Attributes:
        key: the field of a row that is its key.
        kind: the word for its rows in the `resources` of events, as ``app`` in ``app/web``; "" if events name none.
        namespace: `(state, row)` → the row's namespace. None: its rows belong to the whole cluster.
        about: `row` → the resource, as in events, whose namespace the row is in; instead of `namespace`.
        level: the feature level that the table came with: commands that carry its rows need it.
        indexed: whether writing a row changes more than the table: an index, or older rows that are forgotten. The
            Draft has methods of their own for such tables, and its `put` and `delete` refuse them.
        name: of the field of `State`, filled in from there.
        row: type of the rows, filled in from the field's type.
    """

    key: str
    kind: str = ""
    namespace: Callable[[Any, Any], str | None] | None = None
    about: Callable[[Any], str] | None = None
    level: int = 1
    indexed: bool = False
    name: str = ""
    row: type[Struct] = Struct

    @property
    def namespaced(self) -> bool:
        """Whether its rows may be in a namespace."""
        return self.namespace is not None or self.about is not None
