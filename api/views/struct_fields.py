"""Copies fields between Structs."""

from typing import Any

from msgspec import Struct


def extract_struct_fields(kind: type[Struct], value: object) -> dict[str, Any]:
    """Return the fields of the Struct type `kind`, with their values taken from `value`.

    `value` must have all of these fields.
    """
    return {name: getattr(value, name) for name in kind.__struct_fields__}
