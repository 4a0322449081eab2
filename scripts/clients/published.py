"""What the released clients have: generated types keep these names, fields and types, so that old programs go on.

No entry is ever changed. In `published_go.txt` and `published_python.txt` each type is followed by its fields;
`published_methods.txt` has each operation with its method in both clients. A released type is added when
tests/hivemind/client/test_released_types.py finds that the generator would break it.
"""

import re
from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

_FOLDER = Path(__file__).parent
_GO_FIELD = re.compile(r"(?P<name>\w+) (?P<type>.+) `json:\"(?P<json>\w+)(?P<omitempty>,omitempty)?\"`")
_PYTHON_CLASS = re.compile(r"(?P<module>\w+)\.(?P<name>\w+)\((?P<bases>.*)\)")


class GoField(Struct, frozen=True):
    name: str
    type: str
    omitempty: bool


class GoType(Struct, frozen=True):
    """`fields` are by their names in JSON; `embedded` are names of other types."""

    fields: Mapping[str, GoField]
    embedded: tuple[str, ...]


class PythonClass(Struct, frozen=True):
    """`fields` are the annotation and the default, as source."""

    module: str
    base: str
    fields: Mapping[str, str]


class Methods(Struct, frozen=True):
    """Name and parameters of the methods of one operation."""

    go: str
    python: str


def published_methods() -> dict[str, Methods]:
    """By the operation, such as ``GET /apps``."""
    rows = (line.split(" | ") for line in (_FOLDER / "published_methods.txt").read_text().splitlines())
    return {operation: Methods(go, python) for operation, go, python in rows}


def published_go() -> dict[str, GoType]:
    types = {}
    for name, lines in _blocks("published_go.txt"):
        fields = [_GO_FIELD.fullmatch(line) for line in lines]
        known = {
            match["json"]: GoField(match["name"], match["type"], match["omitempty"] is not None)
            for match in fields
            if match is not None
        }
        types[name] = GoType(known, tuple(line for line in lines if " " not in line))
    return types


def is_comparable(name: str, published: Mapping[str, GoType]) -> bool:
    """Whether old programs may compare two values of a type by ``==``."""
    known = published.get(name)
    if known is None:
        return False
    types = [field.type for field in known.fields.values()]
    return not any(text.startswith(("[]", "map[")) for text in types) and all(
        is_comparable(each, published) for each in (*known.embedded, *types) if each in published
    )


def published_python() -> dict[str, PythonClass]:
    classes = {}
    for head, lines in _blocks("published_python.txt"):
        match = _PYTHON_CLASS.fullmatch(head)
        assert match is not None, head
        fields = dict(line.split(": ", 1) for line in lines)
        classes[match["name"]] = PythonClass(match["module"], match["bases"], fields)
    return classes


def _blocks(file: str) -> list[tuple[str, list[str]]]:
    blocks: list[tuple[str, list[str]]] = []
    for line in (_FOLDER / file).read_text().splitlines():
        if line.startswith("  "):
            blocks[-1][1].append(line.strip())
        else:
            blocks.append((line, []))
    return blocks
