"""Defines `TableDeclaration`, the annotation that declares a field of the cluster `State` as a table."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

from msgspec import Struct

Lifetime = Literal["object", "data", "image", "record", "dependent"]
"""What happens to a namespace's rows of one table when its owner leaves.

object      users create it. A cascading deletion deletes it, and until then the namespace is not empty
data        the same, but the deletion needs the user's consent to lose data
image       is deleted with the data, and otherwise stays with the ownership that stored it
record      can outlive the objects, and then stays with the ownership that wrote it
dependent   is deleted with the objects, or when the ownership ends
"""


@dataclass(frozen=True, kw_only=True)
class TableDeclaration:
    """The declaration of one table of the replicated cluster state.

    Attributes:
        key: the name of the row field that is the primary key.
        kind: the resource type of its rows in events, such as ``app`` in ``app/web``; "" if events never name them.
        namespace: a function `(state, row)` that returns the row's namespace. None if rows are cluster-wide.
        about: an alternative to `namespace`, for a row that shares another resource's namespace. It is a function that
            returns that resource's name, such as ``app/web``.
        lifetime: required for rows in a namespace. Deletion, emptiness and use of a namespace are derived from it.
        level: the feature level that introduced the table. Commands that carry its rows need that level.
        indexed: whether writing a row has side effects, such as updating an index or pruning older rows. `Draft` has
            dedicated methods for such tables, and its generic `put` and `delete` reject them.
        name: the name of the `State` field, filled in automatically.
        row: the row type, filled in from the field's type.
    """

    key: str
    kind: str = ""
    namespace: Callable[[Any, Any], str | None] | None = None
    about: Callable[[Any], str] | None = None
    lifetime: Lifetime | None = None
    level: int = 1
    indexed: bool = False
    name: str = ""
    row: type[Struct] = Struct

    @property
    def namespaced(self) -> bool:
        """Whether its rows may be in a namespace."""
        return self.namespace is not None or self.about is not None
