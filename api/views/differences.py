"""Human-readable diffs between two specs or two files."""

from collections.abc import Iterator, Mapping, Sequence
from difflib import SequenceMatcher
from typing import Any

import msgspec
from msgspec import Struct

from consensus.model.app_spec import Port
from consensus.model.http_route import HttpRoute

_NAMING_FIELDS = ("name", "app", "mount_path", "key")
_MAX_COMPARED_LINES = 500
"""The limit for line-by-line matching, which takes quadratic time. Longer ranges are shown as a single change."""
_MAX_VALUE_CHARACTERS = 2000


class FieldChange(Struct, frozen=True):
    """A value that a deploy changes.

    Attributes:
        field: the path of the value, such as ``image``, ``env.DEBUG``, ``routes[shop.example.com]``, or ``line 12`` of
            a config file.
        old: the value in use, as text or JSON; null if there is none. Secret values are ``<hidden>``.
        new: the value after the deploy; null if the deploy removes it.
    """

    field: str
    old: str | None
    new: str | None

    def truncate_values(self) -> FieldChange:
        """Return a copy with very long values truncated."""
        old, new = (
            text if text is None or len(text) <= _MAX_VALUE_CHARACTERS else f"{text[:_MAX_VALUE_CHARACTERS]}…"
            for text in (self.old, self.new)
        )
        return FieldChange(self.field, old, new)


def diff_struct_values(old: Any, new: Any, path: str = "") -> Iterator[FieldChange]:
    """Yield the differences between two Structs, or nested values of them. List items are matched by name."""
    if old == new:
        return
    if isinstance(old, Struct) and type(old) is type(new):
        old, new = msgspec.structs.asdict(old), msgspec.structs.asdict(new)
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        for key in {**old, **new}:
            yield from diff_struct_values(old.get(key), new.get(key), f"{path}.{key}" if path else str(key))
        return
    before, after = _index_list_by_name(old), _index_list_by_name(new)
    # If the named items are all equal, the lists differ only in order, and are reported as one change.
    if before is not None and after is not None and before != after:
        for name in {**before, **after}:
            yield from diff_struct_values(before.get(name), after.get(name), f"{path}[{name}]")
    else:
        yield FieldChange(path, _format_value(old), _format_value(new))


def _index_list_by_name(items: Any) -> dict[str, Struct] | None:
    """Return a list's items keyed by name, or None if `items` is not a list of uniquely named items."""
    if not isinstance(items, list):
        return None
    named = {_get_list_item_name(item): item for item in items}
    return named if len(named) == len(items) and "" not in named else None


def _get_list_item_name(item: Any) -> str:
    if isinstance(item, HttpRoute):
        return f"{item.domain}{item.path}".removesuffix("/")
    if isinstance(item, Port):
        return f"{item.container_port}/{item.protocol}"
    return next((str(name) for field in _NAMING_FIELDS if (name := getattr(item, field, None))), "")


def _format_value(value: Any) -> str | None:
    return value if value is None or isinstance(value, str) else msgspec.json.encode(value).decode()


def diff_file_contents(old: bytes, new: bytes) -> Iterator[FieldChange]:
    """Yield each run of changed lines, labelled with the number of its first line in `new`.

    For binary data, yield the two sizes instead.
    """
    if old == new:
        return
    try:
        before, after = old.decode().splitlines(), new.decode().splitlines()
    except UnicodeDecodeError:
        before = after = []
    if before == after or b"\0" in old or b"\0" in new:
        yield FieldChange("content", f"{len(old)} bytes", f"{len(new)} bytes")
        return
    start = _common_prefix_length(before, after)
    end = _common_prefix_length(before[start:][::-1], after[start:][::-1])
    before, after = before[start : len(before) - end], after[start : len(after) - end]
    runs = [(0, len(before), 0, len(after))]
    if max(len(before), len(after)) <= _MAX_COMPARED_LINES:
        runs = [run[1:] for run in SequenceMatcher(None, before, after).get_opcodes() if run[0] != "equal"]
    for old_from, old_to, new_from, new_to in runs:
        yield FieldChange(
            f"line {start + new_from + 1}", _join_lines(before[old_from:old_to]), _join_lines(after[new_from:new_to])
        )


def _common_prefix_length(one: Sequence[str], other: Sequence[str]) -> int:
    """Return the length of the common prefix of two lists of lines."""
    pairs = enumerate(zip(one, other, strict=False))
    return next((number for number, (left, right) in pairs if left != right), min(len(one), len(other)))


def _join_lines(lines: Sequence[str]) -> str | None:
    return "\n".join(lines) if lines else None
