"""The methods of the Go client: api/clients/go/pkg/client, a file for each noun."""

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any

from api.http.parameter import Kind
from api.resources.route import Route
from scripts.clients.catalog import ClientType, Member, client_types, is_spelled_out
from scripts.clients.docs import go_method_comment
from scripts.clients.go_types import HEADER, go_type
from scripts.clients.names import FILES, GO, name_of
from scripts.clients.operations import TAKES_HOURS, Operation, go_operations
from scripts.clients.structs import is_nullable

_METHODS = {"GET": "get", "POST": "post", "PUT": "put", "PATCH": "patch", "DELETE": "remove"}
_WIDTH = 120
_LONG = 75
"""So many characters of a path and a body are too many for one line."""


def go_operation_files(routes: Iterable[Route[Any]]) -> dict[str, str]:
    """The text of every file by its name."""
    table = tuple(routes)
    types = client_types(table, GO)
    by_noun: dict[str, list[str]] = {}
    for operation in go_operations(table):
        by_noun.setdefault(FILES.get(operation.noun, operation.noun), []).append(_method(operation, types))
    return {f"{noun}.go": _file("\n".join(methods)) for noun, methods in by_noun.items()}


def _file(body: str) -> str:
    packages = '\t"context"\n' + ('\t"strconv"\n' if "strconv." in body else "")
    return f'{HEADER}\npackage client\n\nimport (\n{packages}\n\t"github.com/ao/hivemind/pkg/api/types"\n)\n\n{body}'


def _method(operation: Operation, types: Mapping[str, ClientType]) -> str:
    route = operation.route
    whole = route.body is not None and not is_spelled_out(route.body)
    own = [each for each in operation.parameters if each != "query"]
    variables = own[: len(own) - whole][: len(operation.variables)]
    if len(variables) == len(operation.variables):
        path = _path(route, variables)
    else:
        has_namespace = any(member.name == "namespace" for member in types[name_of(route.body, GO)].members)
        spec = own[-1]
        name = f"qualified({spec}.Namespace, {spec}.Name)" if has_namespace else f"{spec}.Name"
        path = _path(route, [name])
    rest = own[len(variables) :]
    types_of = dict.fromkeys(variables, "string")
    statements, body = "", "nil"
    if whole:
        body_type = name_of(route.body, GO)
        types_of[rest[0]] = f"*types.{body_type}"
        only_answered = sorted({member.name for member in types[body_type].members} - set(operation.fields))
        names = "".join(f', "{name}"' for name in only_answered)
        body = f"without({rest[0]}{names})" if names else rest[0]
        if len(path) + len(body) > _LONG:
            statements, body = f"\tbody := {body}\n", "body"
    elif rest and operation.fields:
        members = dict(zip(rest, _members(operation, rest), strict=True))
        types_of |= {name: _qualified(go_type(member)) for name, member in members.items()}
        statements, body = _body(members, types_of), "body"
    else:
        for name in rest:
            assert any(each.name == name and each.kind is Kind.BOOLEAN for each in route.parameters), operation.name
            types_of[name] = "bool"
            path += f'+"?{name}="+strconv.FormatBool({name})'
    if route.listing is not None:
        item = f"types.{name_of(route.listing.item, GO)}"
        types_of["query"] = "Query"
        answer, call = f"*Page[{item}]", f'list[{item}](ctx, c, {path}, "{route.listing.key}", query)'
    else:
        item = f"types.{name_of(route.answer, GO)}"
        context = "withoutTimeLimit(ctx)" if route.name in TAKES_HOURS else "ctx"
        answer, call = f"*{item}", f"one[{item}]({context}, c, {_METHODS[route.method]}, {path}, {body})"
    head = _head(operation.name, types_of, answer)
    return f"{go_method_comment(operation)}{head} {{\n{statements}\treturn {call}\n}}\n"


def _path(route: Route[Any], variables: Iterable[str]) -> str:
    """`/apps/{app_name}/logs` → ``"/apps/"+part(name)+"/logs"``"""
    names = iter(variables)
    text = re.sub(r"\{\w+\}", lambda _: f'"+part({next(names)})+"', f'"{route.path}"')
    return text.removesuffix('+""')


def _members(operation: Operation, parameters: list[str]) -> Iterator[Member]:
    """The field of each parameter: the one of its name, or else the next without a parameter."""
    others = iter([name for name in operation.fields if name not in parameters])
    for parameter in parameters:
        field = operation.fields[parameter if parameter in operation.fields else next(others)]
        optional = not field.required
        yield Member(field.encode_name, field.type, nullable=is_nullable(field.type), optional=optional, sent=True)


def _body(members: Mapping[str, Member], types_of: Mapping[str, str]) -> str:
    """A struct of the parameters, aligned as gofmt does."""
    fields = {name: name[0].upper() + name[1:] for name in members}
    name_width = max(map(len, fields.values()))
    type_width = max(len(types_of[name]) for name in members)
    lines = ""
    for name, member in members.items():
        # An empty list may say something else than none.
        omitempty = member.optional and not (member.nullable and types_of[name].startswith(("[]", "map[")))
        tag = f"{member.name},omitempty" if omitempty else member.name
        lines += f'\t\t{fields[name]:{name_width}} {types_of[name]:{type_width}} `json:"{tag}"`\n'
    return f"\tbody := struct {{\n{lines}\t}}{{{', '.join(members)}}}\n"


def _qualified(text: str) -> str:
    return re.sub(r"\b([A-Z]\w*)", r"types.\1", text).removeprefix("*")


def _head(name: str, types_of: Mapping[str, str], answer: str) -> str:
    parameters = "ctx context.Context"
    for text, group in groupby(types_of.items(), key=lambda item: item[1]):
        parameters += f", {', '.join(each for each, _ in group)} {text}"
    line = f"func (c *Client) {name}({parameters}) ({answer}, error)"
    if len(line) <= _WIDTH - 2:
        return line
    return f"func (c *Client) {name}(\n\t{parameters},\n) ({answer}, error)"
