"""Reads the project's Python files once for all tests of this folder."""

import ast
import gc
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGES = ("api", "consensus", "hivemind", "membership", "runtime")


@dataclass
class Source:
    """A file, and the few nodes of its syntax tree that tests look at. The whole trees would fill the memory."""

    name: str
    text: str
    swallowing: list[int] = field(default_factory=list)
    """The lines of handlers that swallow every error."""
    calls: list[tuple[str, int]] = field(default_factory=list)
    """The calls of `print` and `time.sleep`, with their lines."""
    imports: list[ast.Import | ast.ImportFrom] = field(default_factory=list)


@cache
def sources(*folders: str) -> tuple[Source, ...]:
    return tuple(source(path) for folder in folders for path in sorted((ROOT / folder).rglob("*.py")))


@cache
def source(path: Path) -> Source:
    found = Source(path.relative_to(ROOT).as_posix(), path.read_text())
    if not found.name.startswith(PACKAGES) and "except" not in found.text:
        # Of tests and scripts, only the handlers of errors are looked at.
        return found
    # No node is garbage yet, and looking for garbage would take most of the time.
    gc.disable()
    try:
        for node in ast.walk(ast.parse(found.text, found.name)):
            match node:
                case ast.Call() if (name := called(node)) in ("print", "time.sleep"):
                    found.calls.append((name, node.lineno))
                case ast.Import() | ast.ImportFrom():
                    found.imports.append(node)
                case ast.ExceptHandler() if swallows_everything(node):
                    found.swallowing.append(node.lineno)
    finally:
        gc.enable()
    return found


def read_texts(*folders: str) -> Iterator[tuple[str, str]]:
    """The name and text of each file in these folders, without the cost of parsing it."""
    for folder in folders:
        for path in sorted((ROOT / folder).rglob("*.py")):
            yield path.relative_to(ROOT).as_posix(), path.read_text()


def lines(*folders: str) -> Iterator[tuple[str, str]]:
    """Every line of the files in these folders, with its place."""
    for name, text in read_texts(*folders):
        for number, line in enumerate(text.splitlines(), 1):
            yield f"{name}:{number}", line


def called(call: ast.Call) -> str:
    """`f` or `module.f`; "" for any other call."""
    match call.func:
        case ast.Name(id=name):
            return name
        case ast.Attribute(value=ast.Name(id=owner), attr=name):
            return f"{owner}.{name}"
    return ""


def swallows_everything(handler: ast.ExceptHandler) -> bool:
    """`except:`, `except Exception:` or `except BaseException:` with nothing but `pass`, `...` or `continue`."""
    broad = handler.type is None or (
        isinstance(handler.type, ast.Name) and handler.type.id in ("Exception", "BaseException")
    )
    return broad and all(
        isinstance(statement, ast.Pass | ast.Continue)
        or (isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant))
        for statement in handler.body
    )
