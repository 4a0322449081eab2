"""Tests that all released public names and parameters of `hivemind.client` and `membership` still exist."""

import ast
import importlib
import inspect
import io
import tarfile
from annotationlib import Format, get_annotations

import pytest

from membership.former_names import accept_former
from tests.support.history import read_archive
from tests.support.released import RELEASES


def released_modules(release):
    with tarfile.open(fileobj=io.BytesIO(read_archive(release, "hivemind/client", "membership"))) as files:
        for file in files:
            name = file.name.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
            if file.name.endswith(".py") and "._" not in name:
                yield name, ast.parse(files.extractfile(file).read())


def find_removed_names(body, owner, prefix):
    for node in body:
        if isinstance(node, ast.Assign) and ast.unparse(node.value).startswith(("TypeVar(", "ParamSpec(")):
            # Type variables have become type parameters, which no caller passes or imports.
            continue
        targets = [*getattr(node, "targets", ()), getattr(node, "target", None)]
        names = [node.name] if hasattr(node, "name") else [each.id for each in targets if isinstance(each, ast.Name)]
        for name in (name for name in names if not name.startswith("_") or name == "__init__"):
            if not hasattr(owner, name):
                classes = getattr(owner, "__mro__", ())
                if not any(name in get_annotations(each, format=Format.FORWARDREF) for each in classes):
                    yield f"{prefix}.{name}"
            elif isinstance(node, ast.ClassDef):
                yield from find_removed_names(node.body, getattr(owner, name), f"{prefix}.{name}")
            elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and callable(getattr(owner, name)):
                yield from (
                    f"{prefix}.{name}({each})" for each in find_removed_parameters(node.args, getattr(owner, name))
                )


def find_removed_parameters(released, function):
    present = inspect.signature(function).parameters
    former = getattr(function, "former_names", {})
    places = [name for name, each in present.items() if each.kind < each.VAR_POSITIONAL and name not in ("self", "cls")]
    for place, name in enumerate(each.arg for each in released.args if each.arg not in ("self", "cls")):
        if places[place : place + 1] != [former.get(name, name)]:
            yield name
    if not any(each.kind is each.VAR_KEYWORD for each in present.values()):
        yield from (each.arg for each in released.kwonlyargs if former.get(each.arg, each.arg) not in present)


@pytest.mark.parametrize("release", RELEASES.values())
def test_no_released_name_is_removed(release):
    modules = list(released_modules(release))
    assert len(modules) > 50
    assert [
        lost for name, tree in modules for lost in find_removed_names(tree.body, importlib.import_module(name), name)
    ] == []


def test_a_renamed_argument_is_accepted_under_either_name_but_not_both():
    double = accept_former(old="new")(lambda new: 2 * new)
    assert [double(1), double(new=1), double(old=1)] == [2, 2, 2]
    with pytest.raises(TypeError, match="both 'new' and its former name 'old'"):
        double(old=1, new=1)
