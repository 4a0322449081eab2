"""Redacts the values of environment variables for read-only clients."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.image_and_env_validation import HIDDEN

T = TypeVar("T")
_FIELDS = ("env", "environment", "build_args", "variables")


def without_env_values(value: T) -> T:
    """Return `value` with the value of every environment variable in it replaced by `HIDDEN`.

    `value` is a Struct or its JSON form, and is searched recursively.
    """
    shown: Any = value
    if isinstance(value, Struct):
        fields = {name: getattr(value, name) for name in value.__struct_fields__}
        changed = {name: new for name, old in fields.items() if (new := _redact_field(name, old)) is not old}
        shown = replace(value, **changed) if changed else value
    elif isinstance(value, dict):
        shown = {name: _redact_field(name, item) for name, item in value.items()}
    elif isinstance(value, list):
        shown = [without_env_values(item) for item in value]
    return cast("T", shown)


def _redact_field(name: str, value: Any) -> Any:
    if name in _FIELDS and isinstance(value, dict):
        return dict.fromkeys(value, HIDDEN)
    return without_env_values(value) if isinstance(value, Struct | dict | list) and value else value
