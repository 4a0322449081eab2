"""Parses the value assignments of Helm's ``--set`` flag and its variants. Pure.

https://helm.sh/docs/intro/using_helm/#the-format-and-limitations-of---set
"""

import json
import re
from collections.abc import Callable
from typing import Any, Literal

AssignmentKind = Literal["typed", "text", "file", "json", "literal"]
"""The type of assignment, corresponding to --set, --set-string, --set-file, --set-json and --set-literal."""
Read = Callable[[str], str]
MAX_LIST_INDEX = 65536
_INTEGER = re.compile(r"0|[+-]?[1-9][0-9]*")
_WORDS = {"true": True, "false": False, "null": None}


def apply_set_assignments(
    values: dict[str, Any], text: str, kind: AssignmentKind = "typed", *, read: Read = lambda name: name
) -> None:
    """Apply the assignments in `text`, such as ``a.b=1,list[0]=x``, to `values` in place. Raises ValueError.

    For the kind `file`, `read` is called to get a file's text.
    """
    if kind == "json" and text.lstrip().startswith("{"):
        _deep_merge_in_place(values, _parse_json_object(text))
        return
    reader = _AssignmentParser(text, kind, read)
    while not reader.at_end:
        reader.read_assignment(values)


def parse_typed_value(text: str) -> Any:
    """Convert `text` to a boolean, None or an integer if it spells one, and otherwise return it unchanged."""
    if text.lower() in _WORDS:
        return _WORDS[text.lower()]
    is_number = _INTEGER.fullmatch(text) is not None and -(2**63) <= int(text) < 2**63
    return int(text) if is_number else text


class _AssignmentParser:
    def __init__(self, text: str, kind: AssignmentKind, read: Read) -> None:
        self._text = text
        self._kind = kind
        self._read = read
        self._at = 0

    @property
    def at_end(self) -> bool:
        return self._at >= len(self._text)

    def _make_error(self, expected: str) -> ValueError:
        return ValueError(f"expected {expected}, got {self._text!r}")

    def _read_until(self, stops: str) -> tuple[str, str]:
        """Consume text up to the next character in `stops`, and return the text and that character ("" at the end).

        A backslash escapes the following character.
        """
        found = ""
        while not self.at_end:
            character = self._text[self._at]
            self._at += 1
            if character in stops:
                return found, character
            if character == "\\" and not self.at_end:
                character = self._text[self._at]
                self._at += 1
            found += character
        return found, ""

    def read_assignment(self, inside: dict[str, Any]) -> None:
        key, stop = self._read_until("=[,.")
        if not key:
            raise self._make_error("KEY=VALUE")
        if stop == "=":
            inside[key] = self._read_value()
        elif stop == "[":
            inside[key] = self._read_indexed_assignment(inside.get(key))
        elif stop == ".":
            inner = inside.get(key)
            if inner is not None and not isinstance(inner, dict):
                raise self._make_error(f"a mapping at {key}, which is {inner!r}")
            inner = {} if inner is None else inner
            self.read_assignment(inner)
            inside[key] = inner
        else:
            raise self._make_error("KEY=VALUE")

    def _read_indexed_assignment(self, before: Any) -> list[Any]:
        """Parse an indexed assignment, and return a copy of the list `before` with the assignment applied.

        Parsing starts at the index.
        """
        number, stop = self._read_until("]")
        if stop != "]" or not number.isdecimal() or int(number) > MAX_LIST_INDEX:
            raise self._make_error(f"a number up to {MAX_LIST_INDEX} in brackets")
        items = list(before) if isinstance(before, list) else []
        items += [None] * (int(number) + 1 - len(items))
        sign, self._at = self._text[self._at : self._at + 1], self._at + 1
        present = items[int(number)]
        if sign == "=":
            items[int(number)] = self._read_value()
        elif sign == "[":
            items[int(number)] = self._read_indexed_assignment(present)
        elif sign == ".":
            inner = present if isinstance(present, dict) else {}
            self.read_assignment(inner)
            items[int(number)] = inner
        else:
            raise self._make_error("= after the brackets")
        return items

    def _read_value(self) -> Any:
        if self._kind == "json":
            return self._read_json()
        if self._kind == "literal":
            rest, self._at = self._text[self._at :], len(self._text)
            return rest
        if self._text.startswith("{", self._at):
            return self._read_braced_list()
        return self._convert(self._read_until(",")[0])

    def _read_braced_list(self) -> list[Any]:
        self._at += 1
        items: list[Any] = []
        while True:
            text, stop = self._read_until(",}")
            if not stop:
                raise self._make_error("} at the end of the list")
            items.append(self._convert(text))
            if stop == "}":
                self._at += self._text.startswith(",", self._at)
                return items

    def _read_json(self) -> Any:
        start = self._at + len(self._text[self._at :]) - len(self._text[self._at :].lstrip())
        if start == len(self._text) or self._text[start] == ",":
            self._at = start + 1
            return None
        try:
            value, end = json.JSONDecoder().raw_decode(self._text, start)
        except ValueError:
            raise self._make_error("JSON after =") from None
        rest = self._text[end:].lstrip()
        if rest and not rest.startswith(","):
            raise self._make_error("a comma after the JSON value")
        self._at = len(self._text) - len(rest) + 1
        return value

    def _convert(self, text: str) -> Any:
        return parse_typed_value(text) if self._kind == "typed" else self._read(text) if self._kind == "file" else text


def _parse_json_object(text: str) -> dict[str, Any]:
    try:
        found = json.loads(text)
    except ValueError as error:
        raise ValueError(f"expected JSON: {error}") from None
    return dict(found)


def _deep_merge_in_place(values: dict[str, Any], above: dict[str, Any]) -> None:
    for key, value in above.items():
        if isinstance(value, dict) and isinstance(values.get(key), dict):
            _deep_merge_in_place(values[key], value)
        else:
            values[key] = value
