"""Finds request body values that are well-typed but unusable, such as control characters or huge integers.

Every write request is checked, including the operations of a batch, a stack, manifests or a Helm release. Stored rows
are not checked, so data that earlier versions accepted can still be loaded.
"""

import json
import math
import re
from collections.abc import Iterator
from functools import cache
from typing import Any

from msgspec import Struct, inspect

Problems = Iterator[tuple[str, str]]

_SUSPECT_JSON = re.compile(rb'\\u00[01]|\\u007[fF]|\\[bf]|\x7f|\\n"|\d{19}')
"""A quick pre-check: ASCII JSON without a match contains no unusable value, and need not be walked."""
_CONTROL = re.compile(r"[\0-\x08\x0b\x0c\x0e-\x1f\x7f]")
"""All control characters except the tab and line breaks."""
_NUL = re.compile(r"\0")
_SURROGATE = re.compile("[\ud800-\udfff]")
_VERBATIM_FIELDS = frozenset(
    {"command", "args", "entrypoint", "env", "environment", "build_args", "build_command", "test_command"}
)
"""Fields that are passed to a program verbatim. Escape sequences are common there, but NUL would end the string."""
_OPAQUE_FIELDS = frozenset(
    {"password", "current_password", "passphrase", "file", "variables", "overrides", "template_files"}
)
"""Fields that may contain any character: secrets, and documents that have their own parser."""
_DATA = frozenset({"value", "content"})
"""Fields that may contain any character if their Struct also has an `encoding` field."""
_INT64_RANGE = range(-(1 << 63), 1 << 63)
"""The integers that the Raft log can store, and that container engines and the Go client can read."""


def find_unusable_values(data: bytes, body: Any, kind: Any) -> Problems:
    """Yield (field path, message) for each unusable value in `body`, which was decoded from `data` as `kind`.

    Untyped fields, such as a chart's values, are skipped. They are checked in the objects that are built from them.
    """
    if _SUSPECT_JSON.search(data) or not data.isascii() or b"\\u" in data:
        yield from _find_problems_in_value(body, get_cached_type_info(kind), "", _CONTROL)


@cache
def get_cached_type_info(kind: Any) -> inspect.Type:
    """Return a type's msgspec info. Cached, since this takes milliseconds and a file may have hundreds of objects."""
    return inspect.type_info(kind)


def _find_problems_in_value(value: Any, kind: inspect.Type, path: str, forbidden: re.Pattern[str]) -> Problems:
    match kind:
        case inspect.Metadata():
            yield from _find_problems_in_value(value, kind.type, path, forbidden)
        case inspect.UnionType():
            for each in kind.types:
                yield from _find_problems_in_value(value, each, path, forbidden)
        case inspect.StructType() if type(value) is kind.cls:
            yield from _find_field_problems(value, kind, path)
        case inspect.CollectionType() if isinstance(value, list | tuple | set | frozenset):
            for i, item in enumerate(value):
                yield from _find_problems_in_value(item, kind.item_type, f"{path}[{i}]", forbidden)
        case inspect.DictType() if isinstance(value, dict):
            # Null removes an entry, which must be possible for every key that was stored.
            for key, item in ((key, item) for key, item in value.items() if item is not None):
                yield from _find_problems_in_value(key, kind.key_type, path, _CONTROL)
                yield from _find_problems_in_value(item, kind.value_type, _join_path(path, key), forbidden)
        case inspect.StrType() if isinstance(value, str):
            if found := forbidden.search(value):
                yield path, f"expected text without control characters, got {found[0]!r} at position {found.start()}"
            # In a pattern, `$` also matches before a trailing line break.
            elif kind.pattern is not None and value.endswith("\n"):
                yield path, "expected no line break at the end"
            # Patterns also match non-ASCII digits and, if case-insensitive, letters such as the dotless i.
            elif kind.pattern is not None and not value.isascii() and not re.search(kind.pattern, value, re.ASCII):
                yield path, f"expected letters and digits of ASCII, got {value[:100]!a}"
        case inspect.IntType() if isinstance(value, int) and value not in _INT64_RANGE:
            yield path, f"expected a number from {_INT64_RANGE[0]} to {_INT64_RANGE[-1]}"


def _find_field_problems(value: Struct, kind: inspect.StructType, path: str) -> Problems:
    for field in kind.fields:
        if field.name in _OPAQUE_FIELDS or (field.name in _DATA and hasattr(value, "encoding")):
            continue
        forbidden = _NUL if field.name in _VERBATIM_FIELDS else _CONTROL
        yield from _find_problems_in_value(
            getattr(value, field.name), field.type, _join_path(path, field.encode_name), forbidden
        )


def find_nonstandard_json_values(data: bytes) -> Problems:
    """Yield the values that make `data` invalid JSON although many libraries emit them, such as NaN.

    Yields nothing if `data` has other syntax errors.
    """
    try:
        yield from find_unencodable_values(json.loads(data), "")
    except ValueError, RecursionError:
        return


def find_unencodable_values(value: Any, path: str) -> Problems:
    """Yield the values in nested lists and dicts that JSON cannot encode: NaN, infinity, and lone surrogates."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield from find_unencodable_values(key, path)
            yield from find_unencodable_values(item, _join_path(path, key))
    elif isinstance(value, list):
        for i, item in enumerate(value):
            yield from find_unencodable_values(item, f"{path}[{i}]")
    elif isinstance(value, float) and not math.isfinite(value):
        yield path, f"expected a finite number, got {value}"
    elif isinstance(value, str) and (found := _SURROGATE.search(value)):
        yield path, f"expected Unicode text, got the lone surrogate {found[0]!a} at position {found.start()}"


def _join_path(path: str, key: object) -> str:
    name = str(key)[:100]
    name = name if name.isprintable() else ascii(name)
    return f"{path}.{name}" if path else name
