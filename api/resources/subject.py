"""Identifies the row of the replicated state that an API route operates on."""

from msgspec import Struct


class RouteTargetRow(Struct, frozen=True):
    """A reference to a row: `table` names its State table, and `variable` the path variable that holds its key."""

    table: str
    variable: str
