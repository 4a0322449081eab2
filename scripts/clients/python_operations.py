"""The methods of the Python client: hivemind/client/_async, a mixin for each group of nouns."""

import re
from collections.abc import Iterable, Iterator
from typing import Any

from msgspec import Struct, inspect

from api.http.parameter import Kind
from api.resources.route import Route
from scripts.clients.docs import python_method_docstring
from scripts.clients.models import HEADER, model_names
from scripts.clients.names import GROUPS, PYTHON, SPECS, go_name, name_of
from scripts.clients.operations import COMMON, TAKES_HOURS, Operation, python_operations, singular
from scripts.clients.structs import alternatives, is_nullable, is_text

_IMPORTS = (
    ("collections.abc", ("Mapping", "Sequence")),
    ("typing", ("Any",)),
    ("hivemind.client", ("models",)),
    ("hivemind.client._async.operations", ("AsyncOperations", "given")),
    ("hivemind.client.address", ("path_part",)),
    ("hivemind.client.answers", ("typed",)),
    ("hivemind.client.models", ("Page", "Scalar")),
    ("hivemind.client.specs", ("Spec", "name_of")),
)
_QUERY_TYPES = {Kind.BOOLEAN: "bool = False", Kind.INTEGER: "int | None = None"}
_LONG = 60
"""So many characters of a path and a body are too many for one line."""
_MODULE = '''{header}"""The operations of {title}."""

{imports}


class {name}(AsyncOperations):
    """The operations of {title}."""

{methods}'''
_ALL = '''{header}"""The operations of all nouns."""

{imports}


class AsyncNounMethods({bases}):
    """The operations of all nouns."""
'''


def python_operation_files(routes: Iterable[Route[Any]]) -> dict[str, str]:
    """The text of each module by the name of its file, not formatted yet."""
    table = tuple(routes)
    models = model_names(table)
    by_group: dict[str, list[str]] = {}
    for operation in python_operations(table):
        group = GROUPS.get(operation.noun, operation.noun)
        by_group.setdefault(group, []).append(_method(operation, models))
    files = {f"{group}.py": _module(group, "\n".join(methods)) for group, methods in by_group.items()}
    imports = "\n".join(f"from hivemind.client._async.{group} import {_mixin(group)}" for group in sorted(by_group))
    return {**files, "nouns.py": _ALL.format(header=HEADER, imports=imports, bases=", ".join(map(_mixin, by_group)))}


def _module(group: str, methods: str) -> str:
    used = {"AsyncOperations", *re.findall(r"\w+", re.sub(r'"""[^"]*"""', "", methods))}
    lines = ""
    for module, names in _IMPORTS:
        if needed := [name for name in names if name in used]:
            lines += "\n" if module == "hivemind.client" else ""
            lines += f"from {module} import {', '.join(needed)}\n"
    title = group.replace("_", " ")
    return _MODULE.format(header=HEADER, title=title, name=_mixin(group), imports=lines.strip(), methods=methods)


def _mixin(group: str) -> str:
    return f"Async{go_name(singular(group))}Methods"


class Parameter(Struct, frozen=True):
    """`default` is source, "" where there is none. `field` is the name in the body."""

    name: str
    annotation: str
    default: str
    field: str

    @property
    def source(self) -> str:
        if not self.default:
            return f"{self.name}: {self.annotation}"
        null = " | None" if self.default == "None" else ""
        return f"{self.name}: {self.annotation}{null} = {self.default}"


def _method(operation: Operation, models: frozenset[str]) -> str:
    route = operation.route
    names = [each.partition("=")[0] for each in operation.parameters if each[0] != "*"]
    catch_all = next((each for each in operation.parameters if each.startswith("**")), "")
    spec = names.pop() if route.body in SPECS else ""
    variables, rest = names[: len(operation.variables)], names[len(operation.variables) :]
    path = _path(route.path, [f"path_part({name})" for name in variables] or [f"path_part(name_of({spec}))"])
    texts = {name: f"{name}: str" for name in variables}
    if route.listing is not None:
        item = f"models.{name_of(route.listing.item, PYTHON)}"
        head = ", ".join(["self", *texts.values(), f"{catch_all}: Scalar"])
        call = f'await self.list_of({path}, "{route.listing.key}", {item}, query)'
        return _definition(operation, head, f"Page[{item}]", call)
    if spec:
        texts[spec], arguments = f"{spec}: Spec", spec
    elif operation.fields:
        parameters = [*_of_body(operation, rest, models, all_given=bool(catch_all))]
        texts |= {each.name: each.source for each in parameters}
        arguments = _body(parameters, catch_all)
    else:
        assert {each.name for each in route.parameters}.issuperset(rest), operation.name
        kinds = {each.name: _QUERY_TYPES.get(each.kind, "str | None = None") for each in route.parameters}
        texts |= {name: f"{name}: {kinds[name]}" for name in rest}
        later = [
            each.name for each in route.parameters if each.kind is Kind.STRING and each.name not in (*rest, *COMMON)
        ]
        texts |= {name: f"{name}: str | None = None" for name in later}
        arguments = ", ".join(f"{name}={name}" for name in (*rest, *later))
    statement = ""
    if operation.fields and len(path) + len(arguments) > _LONG:
        statement, arguments = f"        body = {arguments}\n", "body"
    answer = f"models.{name_of(route.answer, PYTHON)}"
    method = "post_and_wait" if route.name in TAKES_HOURS else route.method.lower()
    request = f"await self.{method}({', '.join(filter(None, (path, arguments)))})"
    return _definition(operation, _head(operation, texts, catch_all), answer, f"typed({request}, {answer})", statement)


def _head(operation: Operation, texts: dict[str, str], catch_all: str) -> str:
    """The parameters in their published order, then those of later fields, which only keywords set."""
    parts = ["self"]
    for source in operation.parameters:
        if source != catch_all:
            parts.append("*" if source == "*" else texts.pop(source.partition("=")[0]))
    if texts and "*" not in parts:
        parts.append("*")
    return ", ".join([*parts, *texts.values(), *([f"{catch_all}: Any"] if catch_all else [])])


def _definition(operation: Operation, parameters: str, answer: str, call: str, statement: str = "") -> str:
    docstring = python_method_docstring(operation)
    return f"    async def {operation.name}({parameters}) -> {answer}:\n{docstring}{statement}        return {call}\n"


def _path(path: str, values: Iterable[str]) -> str:
    """`/apps/{app_name}` → ``f"/apps/{path_part(name)}"``"""
    if "{" not in path:
        return f'"{path}"'
    each = iter(values)
    return 'f"' + re.sub(r"\{\w+\}", lambda _: f"{{{next(each)}}}", path) + '"'


def _of_body(operation: Operation, names: list[str], models: frozenset[str], *, all_given: bool) -> Iterator[Parameter]:
    """The parameter of each of `names`, and unless `all_given`, those of the body's other fields."""
    defaults = {name: default for name, _, default in (each.partition("=") for each in operation.parameters)}
    others = iter([name for name in operation.fields if name not in names])
    for name in names:
        field = name if name in operation.fields else next(others)
        kind = operation.fields[field].type
        null = " | None" if is_nullable(kind) and defaults[name] != "None" else ""
        yield Parameter(name, _annotation(kind, models) + null, defaults[name], field)
    if not all_given:
        for field in others:
            # A required field without a parameter of its own is the name in the path.
            default = "" if operation.fields[field].required else "None"
            yield Parameter(field, _annotation(operation.fields[field].type, models), default, field)


def _body(parameters: Iterable[Parameter], catch_all: str) -> str:
    parts = [f'"{each.field}": {each.name}' for each in parameters]
    mapping = f"{{{', '.join([*parts, *([catch_all] if catch_all else [])])}}}"
    return f"given({mapping})" if catch_all or any(each.default == "None" for each in parameters) else mapping


def _annotation(kind: inspect.Type, models: frozenset[str]) -> str:
    if is_text(kind):
        return "str"
    return " | ".join(dict.fromkeys(_plain(each, models) for each in alternatives(kind)))


def _plain(kind: inspect.Type, models: frozenset[str]) -> str:
    match kind:
        case inspect.StructType():
            model = name_of(kind.cls, PYTHON)
            return f"models.{model}" if model in models else "Mapping[str, Any]"
        case inspect.ListType() | inspect.VarTupleType():
            return f"Sequence[{_annotation(kind.item_type, models)}]"
        case inspect.DictType():
            null = " | None" if is_nullable(kind.value_type) else ""
            return f"Mapping[str, {_annotation(kind.value_type, models)}{null}]"
        case inspect.BoolType():
            return "bool"
        case inspect.IntType():
            return "int"
        case inspect.FloatType():
            return "float"
        case inspect.StrType():
            return "str"
    return "Any"
