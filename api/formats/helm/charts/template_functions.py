"""Replacements for Helm template functions where the `gotpl` engine is stricter or slower than Go."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import yaml
from gotpl.runtime.gofmt import sprintf
from gotpl.runtime.values import INVALID, UNTYPED_NIL

from api.formats import go_yaml

_VERB = re.compile(r"%[-+# 0]*\d*(?:\.\d+)?([a-zA-Z%])", re.ASCII)


def _is_nil(value: Any) -> bool:
    return value is None or value is INVALID or value is UNTYPED_NIL


def _are_values_equal(left: Any, right: Any) -> bool:
    if _is_nil(left) or _is_nil(right):
        return _is_nil(left) and _is_nil(right)
    return isinstance(left, bool) is isinstance(right, bool) and bool(left == right)


def equals_any(first: Any, *others: Any) -> bool:
    """Return whether `first` equals one of `others`."""
    return any(_are_values_equal(first, each) for each in others)


def is_unequal(left: Any, right: Any) -> bool:
    return not _are_values_equal(left, right)


def look_up_nested_value(value: Any, *keys: Any) -> Any:
    """Look up a nested value, as in ``index .Values "a" "b"``. Returns None if any key on the way is missing."""
    for key in keys:
        if isinstance(value, Mapping):
            value = value.get(key)
        elif isinstance(value, Sequence) and not _is_nil(value):
            value = value[int(key)]
        else:
            return None
    return value


def _unwrap_nil(value: Any) -> Any:
    """Convert the engine's literal ``nil`` to None, because templates could not use it again after it is stored."""
    return None if value is UNTYPED_NIL else value


def make_dict(*pairs: Any) -> dict[str, Any]:
    """Build a mapping, as in ``dict "a" 1 "b" nil``. A final key without a value gets an empty string."""
    padded = [*map(_unwrap_nil, pairs), ""]
    return {str(key): value for key, value in zip(padded[:-1:2], padded[1::2], strict=False)}


def set_key(mapping: dict[str, Any], key: str, value: Any) -> dict[str, Any]:
    mapping[key] = _unwrap_nil(value)
    return mapping


def make_list(*items: Any) -> list[Any]:
    return [_unwrap_nil(item) for item in items]


def has_key(value: Any, key: Any) -> bool:
    return isinstance(value, Mapping) and key in value


def parse_yaml(text: str) -> Any:
    try:
        return go_yaml.load(str(text)) or {}
    except yaml.YAMLError as error:
        return {"Error": f"error converting YAML to JSON: yaml: {error}"}


def parse_yaml_array(text: str) -> Any:
    try:
        return go_yaml.load(str(text)) or []
    except yaml.YAMLError as error:
        return [f"error converting YAML to JSON: yaml: {error}"]


def format_yaml(value: Any) -> str:
    return go_yaml.dump(None if _is_nil(value) else value)


def printf(text: str, *values: Any) -> str:
    """Format values, as in ``printf "%.0f" 80``.

    In Go, numbers from YAML are floats, so charts also format integers with ``%f``.
    """
    verbs = [verb for verb in _VERB.findall(text) if verb != "%"]
    floats = [
        float(value) if verb in "eEfFgG" and type(value) is int else value
        for verb, value in zip(verbs, values, strict=False)
    ]
    return sprintf(text, *floats, *values[len(floats) :])


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "eq": equals_any,
    "ne": is_unequal,
    "index": look_up_nested_value,
    "dict": make_dict,
    "set": set_key,
    "list": make_list,
    "hasKey": has_key,
    "fromYaml": parse_yaml,
    "fromYamlArray": parse_yaml_array,
    "printf": printf,
    "toYaml": format_yaml,
}
