"""Redacts the values of environment variables and request headers for read-only clients."""

from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.image_and_env_validation import HIDDEN

_FIELDS = ("env", "environment", "build_args", "variables")
_NESTED_FIELDS = (("http", "headers"), ("headers", "request"))
"""The headers that health checks and routes send to replicas, often with a token, each as (parent field, field)."""


def without_env_values[T](value: T, parent: str = "") -> T:
    """Return `value` with the value of every environment variable and request header in it replaced by `HIDDEN`.

    `value` is a Struct or its JSON form, and is searched recursively. `parent` is the name of the field that holds it.
    """
    shown: Any = value
    if isinstance(value, Struct):
        fields = {name: getattr(value, name) for name in value.__struct_fields__}
        changed = {name: new for name, old in fields.items() if (new := _redact_field(parent, name, old)) is not old}
        shown = replace(value, **changed) if changed else value
    elif isinstance(value, dict):
        shown = {name: _redact_field(parent, name, item) for name, item in value.items()}
    elif isinstance(value, list | tuple):
        shown = type(value)(without_env_values(item, parent) for item in value)
    return cast("T", shown)


def _redact_field(parent: str, name: str, value: Any) -> Any:
    if isinstance(value, dict) and (name in _FIELDS or (parent, name) in _NESTED_FIELDS):
        return dict.fromkeys(value, HIDDEN)
    return without_env_values(value, name) if isinstance(value, Struct | dict | list | tuple) and value else value
