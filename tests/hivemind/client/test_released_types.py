"""Tests that new fields in the clients' types break no program written for the last release."""

import ast
import re
from pathlib import Path

import pytest

from tests.support.released import LAST_RELEASE, ROOT, unpack_release

MODELS, GO_TYPES = "hivemind/client/models", "api/clients/go/pkg/api/types"
GO_METHODS = "api/clients/go/pkg/client"


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(tmp_path_factory.mktemp("release"), LAST_RELEASE, MODELS, GO_TYPES, GO_METHODS)


def map_required_fields(root: Path) -> dict[str, set[str]]:
    nodes = (node for path in (root / MODELS).glob("*.py") for node in ast.parse(path.read_text()).body)
    return {
        node.name: {
            ast.unparse(line.target) for line in node.body if isinstance(line, ast.AnnAssign) and not line.value
        }
        for node in nodes
        if isinstance(node, ast.ClassDef)
    }


def test_no_python_model_requires_a_new_field(release: Path):
    """Older nodes do not send it, and older programs do not pass it. Give the field of the API's view a default."""
    now = map_required_fields(ROOT)
    new = {name: now[name] - required for name, required in map_required_fields(release).items()}
    assert len(new) > 100
    assert {name: fields for name, fields in new.items() if fields} == {}


def list_comparable(root: Path) -> set[str]:
    text = "".join(path.read_text() for path in (root / GO_TYPES).glob("*.go"))
    fields = {
        name: [line.partition("`")[0].split()[-1] for line in body.splitlines() if line.strip() and "//" not in line]
        for name, body in re.findall(r"^type (\w+) struct \{\n(.*?)^\}", text, re.MULTILINE | re.DOTALL)
    }

    def is_comparable(kind: str) -> bool:
        return not kind.startswith(("[]", "map[")) and all(map(is_comparable, fields.get(kind, ())))

    return set(filter(is_comparable, fields))


def test_go_types_stay_comparable(release: Path):
    """`==` does not compile for a struct with a slice. Add the type to scripts/clients/published_go.txt."""
    before = list_comparable(release)
    assert len(before) > 50
    assert before - list_comparable(ROOT) == set()


def list_go_declarations(root: Path) -> set[str]:
    """Return the signatures of the exported functions, and the exported fields of the types."""
    methods, types = (
        "".join(path.read_text() for path in (root / each).glob("*.go")) for each in (GO_METHODS, GO_TYPES)
    )
    structs = re.findall(r"^type (\w+) struct \{\n(.*?)^\}", types, re.MULTILINE | re.DOTALL)
    fields = ((name, re.findall(r"^\t([A-Z]\w*) +(\S+)", body, re.MULTILINE)) for name, body in structs)
    functions = re.findall(r"^func (?:\(.*?\) )?[A-Z].*(?= \{$)", methods, re.MULTILINE)
    return {*functions, *(f"{name}.{field} {kind}" for name, found in fields for field, kind in found)}


def test_go_methods_and_fields_keep_their_types(release: Path):
    """Go has no optional arguments. Add a changed method to scripts/clients/published_methods.txt."""
    before = list_go_declarations(release)
    assert len(before) > 1000
    assert before - list_go_declarations(ROOT) == set()
