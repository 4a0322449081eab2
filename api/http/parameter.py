"""Declarations of the query parameters that a route accepts."""

import enum

from msgspec import Struct


class Kind(enum.StrEnum):
    """The type of a query parameter's value."""

    STRING = "string"
    INTEGER = "integer"
    BOOLEAN = "boolean"
    TIME = "time"
    DURATION = "duration"


class Parameter(Struct, frozen=True):
    name: str
    kind: Kind = Kind.STRING
    description: str = ""


NAMESPACE = Parameter("namespace", description="the namespace of the rows that the request names")
