"""The row of the replicated state that a route is about."""

from __future__ import annotations

from msgspec import Struct


class Subject(Struct, frozen=True):
    """A row: `table` is the name of its table in the State, `variable` the path's variable that holds its key."""

    table: str
    variable: str
