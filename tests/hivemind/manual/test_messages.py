"""The messages in the manual are those of the program."""

import ast
import inspect
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
import trio

from tests.hivemind.manual.shell import ROOT
from tests.tidy.sources import PACKAGES

PAGE = ROOT / "hivemind" / "docs/reference/troubleshooting.md"
MESSAGES = [line.split("`")[1] for line in PAGE.read_text().splitlines() if line.startswith("| `")]


@cache
def texts() -> str:
    """All texts in the sources, and those of trio about connections. Values in them are "…"."""
    files = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    files.append(Path(inspect.getsourcefile(trio.open_tcp_stream) or ""))
    return "\n".join(text for path in files for text in of(ast.parse(path.read_text())))


def of(tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "…" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


@pytest.mark.slow
@pytest.mark.parametrize("message", MESSAGES)
def test_each_quoted_message_exists_in_the_source(message: str) -> None:
    """Its parts may come from several places."""
    gone = [part for part in message.split("…") if part.strip(" .,:()") not in texts()]
    assert not gone, gone
