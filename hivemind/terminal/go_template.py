"""Implement kubectl's ``-o go-template``: Go templates with kubectl's functions.

See https://pkg.go.dev/text/template. This module is slow to import, so only commands that use a template import it.
"""

import base64
import binascii
import functools
from collections.abc import Callable, Mapping
from typing import Any

from gotpl import ExecutionBudget, SandboxPolicy, Template
from gotpl.errors import SandboxViolationError, TemplateExecutionError, TemplateSyntaxError
from gotpl.runtime.gofmt import sprintf
from gotpl.runtime.values import UNTYPED_NIL

from hivemind.terminal.json_path import MISSING_FIELD_HINTS, convert_to_kubernetes_layout


class _MissingValue(frozenset[Any]):
    """The value of a missing field, whose own fields are missing too.

    The template engine's own marker for missing values is not used, because it gets lost in template pipelines.
    """

    def __gotemplate_lookup__(self, name: str) -> Any:
        return self

    def __str__(self) -> str:
        return "<no value>"


class _TemplateObject(dict[str, Any]):
    """An object in the rendered data.

    Field lookups fall back to `others`, which has Kubernetes-style field names.
    """

    def __init__(self, own: Mapping[str, Any], others: Mapping[str, Any]) -> None:
        super().__init__(own)
        self.others = others

    def __gotemplate_lookup__(self, name: str) -> Any:
        if name not in self and name not in self.others and f".{name}" in MISSING_FIELD_HINTS:
            raise TemplateExecutionError(f"there is no .{name}; {MISSING_FIELD_HINTS[f'.{name}']}")
        value = self[name] if name in self else self.others.get(name)
        return _MissingValue() if value is None else value


class _StringWithFields(str):
    """A string that also has fields (`others`), for a value such as a status that is an object in Kubernetes."""

    others: Mapping[str, Any]

    def __gotemplate_lookup__(self, name: str) -> Any:
        return self.others[name]


def render_template(template: str, data: Any) -> str:
    """Render a Go template with `data`, whose fields are also available under their Kubernetes names.

    Raises ValueError if the template is malformed, or does not fit the data.
    """
    prepared = parse_template(template)
    try:
        return prepared.render(_wrap_for_template(data, convert_to_kubernetes_layout(data)))
    except TemplateExecutionError as error:
        # The engine's sandbox blocks access to the Python methods of lists and strings.
        is_leaf = isinstance(error, SandboxViolationError)
        fault = "only objects have fields; lists need `range`" if is_leaf else error.message
        raise ValueError(f"line {error.line}, column {error.column}: {fault}") from None


@functools.cache
def parse_template(template: str) -> Template:
    """Parse a template. Raises ValueError for malformed templates."""
    policy = SandboxPolicy(allow_functions=_FUNCTIONS, allow_custom_lookup=True, default_budget=ExecutionBudget())
    try:
        return Template(template, name="output", functions=_FUNCTIONS, sandbox=policy)
    except TemplateSyntaxError as error:
        fault = str(error).partition(": ")[2]
        raise ValueError(f"line {error.line}, column {error.column}: {fault}") from None


def _wrap_for_template(own: Any, other: Any) -> Any:
    """Wrap the API value `own` for use in a template. `other` is that value in the Kubernetes layout, or None."""
    if isinstance(own, dict):
        others = other if isinstance(other, dict) else {}
        rest = {name: _wrap_for_template(value, None) for name, value in others.items() if name not in own}
        return _TemplateObject({name: _wrap_for_template(value, others.get(name)) for name, value in own.items()}, rest)
    if isinstance(own, list):
        pairs = zip(own, other, strict=True) if isinstance(other, list) else ((each, None) for each in own)
        return [_wrap_for_template(*pair) for pair in pairs]
    if isinstance(own, str) and isinstance(other, dict):
        text = _StringWithFields(own)
        text.others = _wrap_for_template(other, None)
        return text
    return own


def _is_missing(value: Any) -> bool:
    return value is None or value is UNTYPED_NIL or isinstance(value, _MissingValue)


def _describe_value_type(value: Any) -> str:
    kinds = {bool: "true or false", int: "a whole number", float: "a decimal number", dict: "an object", list: "a list"}
    return "nothing" if _is_missing(value) else next((kinds[each] for each in kinds if isinstance(value, each)), "text")


def _go_eq(first: Any, second: Any, *others: Any) -> bool:
    """Compare as Go's ``eq`` does. A missing value equals only another missing value."""
    return any(_are_values_equal(first, each) for each in (second, *others))


def _are_values_equal(left: Any, right: Any) -> bool:
    if _is_missing(left) or _is_missing(right):
        return _is_missing(left) and _is_missing(right)
    if _describe_value_type(left) != _describe_value_type(right) or isinstance(left, dict | list):
        raise ValueError(f"{_describe_value_type(left)} cannot be compared with {_describe_value_type(right)}")
    return bool(left == right)


def _go_index(value: Any, *keys: Any) -> Any:
    """Look up a value as Go's ``index`` does, as in ``index .labels "tier"``."""
    for key in keys:
        if isinstance(value, _TemplateObject) and isinstance(key, str):
            value = value.__gotemplate_lookup__(key)
        elif isinstance(value, list) and type(key) is int:
            if not 0 <= key < len(value):
                raise ValueError(f"there is no item {key} in a list of {len(value)}")
            value = value[key]
        else:
            raise ValueError(f"there is no {key!r} in {_describe_value_type(value)}")
    return value


def _has_value_at_keys(value: Any, *keys: Any) -> bool:
    """Return whether ``index`` would find a value for these keys."""
    try:
        return not _is_missing(_go_index(value, *keys))
    except ValueError, TemplateExecutionError:
        return False


def _go_len(value: Any) -> int:
    if not isinstance(value, str | list | dict):
        raise ValueError(f"{_describe_value_type(value)} has no length")
    return len(value.encode() if isinstance(value, str) else value)


def _printf(text: str, *values: Any) -> str:
    return sprintf(text, *(UNTYPED_NIL if _is_missing(value) else value for value in values))


def _println(*values: Any) -> str:
    return " ".join(_printf("%v", value) for value in values) + "\n"


def _decode_base64(text: Any) -> str:
    if not isinstance(text, str):
        raise ValueError(f"expected text, got {_describe_value_type(text)}")
    try:
        return base64.b64decode(text, validate=True).decode(errors="replace")
    except binascii.Error:
        raise ValueError("the text is not base64") from None


_FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "base64decode": _decode_base64,
    "eq": _go_eq,
    "exists": _has_value_at_keys,
    "index": _go_index,
    "len": _go_len,
    "ne": lambda left, right: not _are_values_equal(left, right),
    "printf": _printf,
    "println": _println,
}
"""kubectl's template functions, plus Go built-ins for which the engine handles missing fields differently."""
