"""Lists the texts that can reach the state's fingerprint. make.py runs this file with the code of a release.

The fingerprint covers each entry's outcome and rows, so it depends on the strings of all code that applies entries.
That code is found by following names from `consensus.apply` and the state machine. Types are not inferred: a method
counts if reachable code names its class, and uses an attribute of its name. The result therefore errs towards too many.
"""

import ast
import json
import lzma
import re
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

import consensus

FILE = "fingerprint-texts.json.xz"
_ENTRY_POINTS = ("consensus.apply.", "consensus.outcomes.")
_STATE_MACHINE = "consensus.replica.state_machine.StateMachine."
_STATE = "consensus.store.state.State"
_TYPE_VARIABLE = re.compile(r"\.[A-Z]$")
"""Releases before 0.10.0 defined type variables such as `W = TypeVar("W")`, whose names reach no outcome."""
_VALIDATION = "problems"
"""Most structs have this method, and mostly the API calls it. So it counts only for the types near a call."""


@dataclass
class _Definition:
    """A function, method, class body, constant, or import of `origin`. `names` are the qualified names it uses."""

    texts: set[str] = field(default_factory=set)
    names: set[str] = field(default_factory=set)
    attributes: set[str] = field(default_factory=set)
    methods: set[str] = field(default_factory=set)
    origin: str = ""

    def add(self, node: ast.AST, module: str, imports: Mapping[str, str]) -> None:
        children = list(ast.iter_child_nodes(node))
        match node:
            case ast.Expr(ast.Constant()) | ast.Assert() | ast.Call(ast.Attribute(ast.Name("log"))):
                return
            case ast.Constant(str(text)):
                self.texts.add(text)
            case ast.JoinedStr(parts):
                self.texts.add("".join(map(_format_part, parts)))
                children = [part.value for part in parts if isinstance(part, ast.FormattedValue)]
            case ast.Subscript(ast.Name("CreateRow" | "UpdateRow" | "DeleteRow"), ast.Name(row)):
                # The refusals of these commands contain the name of the row's class.
                self.texts.add(f"class {row}")
            case ast.Name(name):
                self.names.add(imports.get(name, f"{module}.{name}"))
            case ast.Attribute(owner, attribute):
                self.attributes.add(attribute)
                if isinstance(owner, ast.Name) and owner.id in imports:
                    self.names.add(f"{imports[owner.id]}.{attribute}")
        for child in children:
            self.add(child, module, imports)


def _format_part(part: ast.expr) -> str:
    """Return a part of an f-string without its expression, so that variables can be renamed."""
    if isinstance(part, ast.FormattedValue):
        conversion = "" if part.conversion < 0 else f"!{chr(part.conversion)}"
        spec = "".join(map(_format_part, getattr(part.format_spec, "values", ())))
        return f"{{{conversion}{spec and ':'}{spec}}}"
    return str(ast.literal_eval(part))


@cache
def _parse_module(module: str, source: str) -> dict[str, _Definition]:
    body, found = ast.parse(source).body, defaultdict[str, _Definition](_Definition)
    statements = (node for node in body if isinstance(node, ast.ImportFrom))
    imports = {each.asname or each.name: f"{node.module}.{each.name}" for node in statements for each in node.names}
    for name, origin in imports.items():
        found[f"{module}.{name}"] = _Definition(names={origin}, origin=origin)
    for node in body:
        match node:
            case ast.ClassDef(name):
                for member in ast.iter_child_nodes(node):
                    label = f"{module}.{name}"
                    if isinstance(member, ast.FunctionDef | ast.AsyncFunctionDef):
                        found[label].methods.add(member.name)
                        label += f".{member.name}"
                    found[label].add(member, module, imports)
            case ast.FunctionDef(name) | ast.TypeAlias(ast.Name(name)):
                found[f"{module}.{name}"].add(node, module, imports)
            case ast.Assign([target, *_], value) | ast.AnnAssign(target, _, value) if value is not None:
                for each in ast.walk(target):
                    if isinstance(each, ast.Name) and each.id != "__all__":
                        found[f"{module}.{each.id}"].add(value, module, imports)
    return found


def read_sources() -> dict[str, str]:
    """Return the source of each module of `consensus`."""
    root = Path(consensus.__file__).parent
    paths = {".".join(path.relative_to(root.parent).with_suffix("").parts): path for path in root.rglob("*.py")}
    return {name.removesuffix(".__init__"): path.read_text() for name, path in paths.items()}


def _list_nearby_names(known: Mapping[str, _Definition], name: str) -> set[str]:
    """Return the names that a definition and its class use, and the field types of the structs among them."""

    def list_used(owners: set[str]) -> set[str]:
        return {_resolve(known, each) for owner in owners & known.keys() for each in known[owner].names}

    names = list_used({name, name.rpartition(".")[0]}) - {_STATE}
    return names | list_used(names)


def _resolve(known: Mapping[str, _Definition], name: str) -> str:
    """Follow re-exports to the name of the definition."""
    return _resolve(known, known[name].origin) if name in known and known[name].origin not in ("", name) else name


def list_texts(sources: Mapping[str, str]) -> dict[str, set[str]]:
    """Return the strings of the code that applies entries, by the qualified name of their definition."""
    known = {name: each for item in sources.items() for name, each in _parse_module(*item).items()}
    pending = {name for name in known if name.startswith(_ENTRY_POINTS)}
    reached: dict[str, _Definition] = {}
    attributes: set[str] = set()
    while pending:
        reached |= {name: known[name] for name in pending}
        attributes.update(*(known[name].attributes - {_VALIDATION} for name in pending))
        used = {each for name in pending for each in known[name].names}
        for name in (name for name in pending if _VALIDATION in known[name].attributes):
            used |= {f"{each}.{_VALIDATION}" for each in _list_nearby_names(known, name)}
        for name, definition in reached.items():
            used |= {f"{name}.{each}" for each in definition.methods if each in attributes or each.startswith("__")}
        pending = (used & known.keys()) - reached.keys()
    # The state machine refuses some entries itself. Its other methods read snapshots and report faults.
    for name, definition in known.items():
        if name.startswith(_STATE_MACHINE) and "consensus.outcomes.conflict" in definition.names:
            reached[name] = definition
    return {name: each.texts for name, each in reached.items() if each.texts}


def list_changes(released: Mapping[str, set[str]], current: Mapping[str, set[str]]) -> Iterator[tuple[str, str]]:
    """Yield the released texts that are gone, each after its definition.

    A phrase must stay in its definition, or move to one that lacked it, so that an edit to one of two copies is found.
    Single words are mostly keys, and may be anywhere.
    """
    everywhere = {text for texts in current.values() for text in texts}
    moved = {text for name, texts in current.items() for text in texts - released.get(name, set())}
    for name, texts in sorted(released.items()):
        if _TYPE_VARIABLE.search(name):
            continue
        for text in sorted(texts - current.get(name, everywhere) - moved):
            if " " in text.strip() or text not in everywhere:
                yield name, text


if __name__ == "__main__":
    recorded = json.dumps(list_texts(read_sources()), default=sorted, sort_keys=True, indent=1)
    Path(sys.argv[1], FILE).write_bytes(lzma.compress(recorded.encode()))
