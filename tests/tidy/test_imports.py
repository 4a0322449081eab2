"""No module imports itself by way of others, not even for types only."""

import ast
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest

from tests.tidy.sources import PACKAGES, ROOT, source


def module_name(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def imports(path: Path, module: str, known: Iterable[str]) -> set[str]:
    """The modules of `known` that `module` imports anywhere, also lazily and in functions."""
    package = module if path.stem == "__init__" else module.rpartition(".")[0]
    found = set()
    for node in source(path).imports:
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        else:
            above = package.rsplit(".", node.level - 1)[0] if node.level else ""
            origin = ".".join(filter(None, (above, node.module)))
            for alias in node.names:
                member = f"{origin}.{alias.name}"
                found.add(member if member in known else origin)
    return found & set(known) - {module}


def circle(graph: Mapping[str, Iterable[str]]) -> list[str]:
    """The modules of one circle in the order of their imports; empty where there is none."""
    done: set[str] = set()
    for start in graph:
        path, todo = [start], [iter(graph[start])]
        while todo and start not in done:
            following = next(todo[-1], None)
            if following is None:
                done.add(path.pop())
                todo.pop()
            elif following in path:
                return [*path[path.index(following) :], following]
            elif following not in done:
                path.append(following)
                todo.append(iter(graph[following]))
    return []


@pytest.mark.slow
def test_modules_import_each_other_in_one_direction() -> None:
    paths = {module_name(path): path for package in PACKAGES for path in (ROOT / package).rglob("*.py")}
    graph = {module: sorted(imports(path, module, paths.keys())) for module, path in sorted(paths.items())}
    assert graph["hivemind.node.daemon"], "the search finds no imports"
    assert not (found := circle(graph)), "move what they share to a lower module: " + " → ".join(found)


def test_a_circle_is_found() -> None:
    assert circle({"a": ["b"], "b": ["c", "d"], "c": [], "d": ["b"]}) == ["b", "d", "b"]
    assert circle({"a": ["b", "c"], "b": ["c"], "c": []}) == []
