"""Copies fields between Structs."""

from __future__ import annotations

from typing import Any

from msgspec import Struct


def same_fields(kind: type[Struct], value: object) -> dict[str, Any]:
    """The values of those fields of `value` that `kind` has, too, by name. `value` must have all fields of `kind`."""
    return {name: getattr(value, name) for name in kind.__struct_fields__}
