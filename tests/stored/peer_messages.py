"""Describes the peer messages of the Hivemind on the import path. make.py runs this file with the code of a release.

A description is a set of facts about the encoding: service names, tags, field names or positions, types, enum values,
required fields and error codes. Python names appear only where they are sent. A compatible change only adds facts.

The messages are found in the modules that use the peer channel or gossip: each declared `Service`, each type that is
passed to a decoding function, and the keys of requests that are plain dicts. Raft's messages have their own table.
"""

import ast
import importlib
import json
import lzma
import re
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from msgspec import inspect

import runtime
from consensus.outcomes import AnyOutcome
from consensus.raft.messages import FIELDS
from membership.driver import EXCHANGE_KINDS
from runtime.peers.responses import ErrorCodeMapping
from runtime.peers.rpc import Service, StreamingService

FILE = "peer-messages.json.xz"
_ROOT = Path(runtime.__file__).parents[1]
_PEER_MODULES = (
    "membership.",
    "hivemind.peer.",
    "hivemind.cluster.",
    "runtime.peers.",
    "runtime.node.resource_sampler",
)
_PEER_IMPORT = re.compile(r"^from (runtime\.peers|hivemind\.peer|[\w.]+\.wire)\b", re.MULTILINE)
_DECODING = re.compile(r"_?(convert|Decoder|decode\w*|declare\w*|receive|ask|call_leader)")


def describe_type(kind: inspect.Type, path: str = "", parents: tuple[type, ...] = ()) -> Iterator[str]:
    match kind:
        case inspect.StructType():
            if kind.cls not in parents:
                yield from _describe_struct(kind, path, (*parents, kind.cls))
        case inspect.Metadata():
            yield from describe_type(kind.type, path, parents)
        case inspect.UnionType():
            for each in kind.types:
                yield from describe_type(each, path, parents)
        case inspect.CollectionType():
            yield from describe_type(kind.item_type, f"{path}[]", parents)
        case inspect.TupleType():
            for position, each in enumerate(kind.item_types):
                yield from describe_type(each, f"{path}[{position} of {len(kind.item_types)}]", parents)
        case inspect.DictType():
            yield from describe_type(kind.key_type, f"{path}{{key}}", parents)
            yield from describe_type(kind.value_type, f"{path}{{}}", parents)
        case inspect.EnumType():
            yield from (f"{path} = {member.value!r}" for member in kind.cls)
        case inspect.LiteralType():
            yield from (f"{path} = {value!r}" for value in kind.values)
        case _:
            yield f"{path}: {type(kind).__name__}"


def _describe_struct(kind: inspect.StructType, path: str, parents: tuple[type, ...]) -> Iterator[str]:
    if kind.tag is not None:
        path += f"<{kind.tag_field}={kind.tag}>"
    # An array sends no names, but only they show that two fields of one type were swapped.
    fields = {f"{at}:" * kind.array_like + each.encode_name: each for at, each in enumerate(kind.fields)}
    yield f"{path} requires {sorted(name for name, each in fields.items() if each.required)}"
    for name, field in fields.items():
        yield from describe_type(field.type, f"{path}.{name}", parents)


def describe_module(source: str, names: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the messages of a module with the globals `names`, as pairs of a label and a fact."""
    for name, value in names.items():
        if isinstance(value, Service | StreamingService):
            yield "services", value.name
        elif isinstance(value, str) and name.endswith("SERVICE"):
            yield "services", value
        elif isinstance(value, ErrorCodeMapping):
            yield from ((f"errors {value.base.__name__}", code) for code in value.by_code)
        if isinstance(value, Service):
            for part, kind in {"request": value.request, f"response({value.envelope})": value.response}.items():
                facts = describe_type(inspect.type_info(kind), f"{value.name} {part}")
                yield from (("services", fact) for fact in facts)
    for node in ast.walk(ast.parse(source)):
        if _DECODING.fullmatch(_get_callee(node)) and not ast.unparse(node).startswith("msgspec.json"):
            yield from _describe_arguments(node, names)
        elif isinstance(node, ast.AsyncFunctionDef):
            yield from ((f"{names['__name__']} dict", key) for key in _list_request_keys(node))


def _get_callee(node: ast.AST) -> str:
    return getattr(node.func, "attr", getattr(node.func, "id", "")) if isinstance(node, ast.Call) else ""


def _describe_arguments(call: Any, names: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Describe the arguments that are types, such as ``list[_ProposalFailure | None]``."""
    for argument in (*call.args, *(keyword.value for keyword in call.keywords)):
        text = ast.unparse(argument)
        words = set(re.findall(r"\w+", text)) - {"list", "tuple", "dict", "str", "int", "bytes", "None"}
        if words and all(word in names and re.match(r"_?[A-Z][a-z]", word) for word in words) and "(" not in text:
            kind = inspect.type_info(eval(text, names))
            if not isinstance(kind, inspect.CustomType):
                yield from ((f"{names['__name__']} {text}", fact) for fact in describe_type(kind))


def _list_request_keys(function: ast.AsyncFunctionDef) -> Iterator[str]:
    nodes = list(ast.walk(function))
    if any(_get_callee(node) in ("call", "open_stream") for node in nodes):
        keys = (key for node in nodes if isinstance(node, ast.Dict) for key in node.keys)
        yield from (repr(key.value) for key in keys if isinstance(key, ast.Constant))


def _describe_raft() -> Iterator[str]:
    for name, fields in FIELDS.items():
        yield f"{name} requires {sorted((field, kind.__name__) for field, kind in fields.items())}"
    # The table lacks the optional fields.
    for path in (_ROOT / "consensus/raft").rglob("*.py"):
        yield from re.findall(r'\bmessage(?:\.get\(|\[)"(\w+)"', path.read_text())


def describe_messages() -> dict[str, set[str]]:
    """Return the facts about all messages, by label."""
    found = defaultdict(set, raft=set(_describe_raft()), outcomes=set(describe_type(inspect.type_info(AnyOutcome))))
    found["gossip exchanges"] = set(EXCHANGE_KINDS)
    for package in ("hivemind", "membership", "runtime"):
        for path in (_ROOT / package).rglob("[!_]*.py"):
            module, source = ".".join(path.relative_to(_ROOT).with_suffix("").parts), path.read_text()
            if module.startswith(_PEER_MODULES) or _PEER_IMPORT.search(source):
                for label, fact in describe_module(source, vars(importlib.import_module(module))):
                    found[label].add(fact)
    return dict(found)


def list_changes(released: Mapping[str, set[str]], current: Mapping[str, set[str]]) -> list[str]:
    """Return the released facts that no longer hold. A renamed or moved type is compared with the new labels."""
    added = [facts for label, facts in current.items() if label not in released]
    changes = []
    for label, facts in released.items():
        candidates = [current[label]] if label in current else added
        changes += (f"{label}: {fact}" for fact in min((facts - each for each in candidates), key=len, default=facts))
    return sorted(changes)


if __name__ == "__main__":
    recorded = json.dumps(describe_messages(), default=sorted, sort_keys=True, indent=1)
    Path(sys.argv[1], FILE).write_bytes(lzma.compress(recorded.encode()))
