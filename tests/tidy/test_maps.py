"""Every package's docstring maps its modules and packages."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.tidy.sources import PACKAGES, ROOT

_MODULE = re.compile(r"(?<![\w./])(\w+)\.py\b")
"""``state.py``, but not ``consensus/store/state.py``, which is in another package."""
_PACKAGE = re.compile(r"(?:^|; )(\w+)/(?!\w)", re.MULTILINE)
_QUOTED = re.compile(r"`(\w+)`")
_LINE = re.compile(r"^(?:- )?((?:[\w/.]+, )*[\w/.]+)(?= |$)", re.MULTILINE)
_COLUMN = re.compile(r"^((?:\w+, )*\w+)(?=  )", re.MULTILINE)
"""Names before a column of explanations."""


def contents(package: Path) -> set[str]:
    """The names of a package's modules and packages."""
    names = {path.stem for path in package.glob("*.py")} | {path.parent.name for path in package.glob("*/__init__.py")}
    return names - {"__init__"}


def claimed(docstring: str) -> set[str]:
    """The words that must name something in the package's folder."""
    columns = {word for line in _COLUMN.findall(docstring) for word in line.split(", ")}
    return columns | set(_MODULE.findall(docstring)) | set(_PACKAGE.findall(docstring))


def mapped(docstring: str) -> set[str]:
    """All words that may name a module: also quoted ones, and those at the beginning of a line."""
    words = {word.strip("/").removesuffix(".py") for line in _LINE.findall(docstring) for word in line.split(", ")}
    return words | claimed(docstring) | set(_QUOTED.findall(docstring))


def packages() -> list[Path]:
    return sorted(path.parent for package in PACKAGES for path in (ROOT / package).rglob("__init__.py"))


@pytest.mark.parametrize("package", packages(), ids=lambda path: path.relative_to(ROOT).as_posix())
def test_the_docstring_names_what_the_package_has(package: Path) -> None:
    file = package / "__init__.py"
    docstring = ast.get_docstring(ast.parse(file.read_text())) or ""
    missing = contents(package) - mapped(docstring)
    gone = claimed(docstring) - {path.stem for path in package.iterdir()}
    place = file.relative_to(ROOT)
    assert not missing, f"{place}: the docstring does not say what is in {', '.join(sorted(missing))}"
    assert not gone, f"{place}: the docstring names {', '.join(sorted(gone))}, which the package does not have"


def test_which_words_name_modules() -> None:
    text = "state.py  tables; `draft`: next\nmatch, filter  rules\n- `kept`: see ../other/gone.py, and/or\napply/ all"
    assert mapped(text) >= {"state", "draft", "match", "filter", "kept", "apply"}
    assert claimed(text) == {"state", "match", "filter", "apply"}
