"""Every field of the API is in the Go and the Python client, in GraphQL, and passes through the files of the CLI.

The Structs that are compared are those of the OpenAPI document. A field that is added to one of them alone fails here,
with the place that lacks it.
"""

import inspect
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any

import httpx2
import msgspec
import pytest
from click.testing import CliRunner
from graphql import GraphQLObjectType, get_named_type
from msgspec import Struct

from api.catalog import all_routes
from api.events.feed import EventItem
from api.graphql.schema import schema
from api.openapi.document import build_openapi_document
from api.resources.route import Route
from api.views.app import AppDetail
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.network_policy import NetworkPolicy
from hivemind.cli.main import cli
from hivemind.client import Client, models
from scripts.clients import COMMAND
from scripts.clients.catalog import is_spelled_out
from scripts.clients.names import GO, LEFT_OUT, PYTHON, SPECS, name_of
from scripts.clients.operations import go_operations, python_operations
from scripts.clients.structs import info, structs_in, uses
from tests.api.test_graphql_coverage import FIELDS
from tests.support.fake_client import connect_cli

GO_CLIENT = Path(__file__).parents[2] / "api/clients/go/pkg"
EXCEPTIONS = {
    "Go: POST /apps/{app_name}/rollback: strategy": "the released method has no parameter for it; Client.Do sends it",
    "Go: POST /volumes/{volume_name}/clone: labels": "the released method has no parameter for it; Client.Do sends it",
    "Go: PUT /users/{user_id}/password: keep_api_keys": "the released method has no parameter; Client.Do sends it",
    "Go: POST /volumes/{volume_name}/snapshots: labels": "the released method has no parameter; Client.Do sends it",
    "Go: POST /stacks/{stack_name}/restores/undo: number": "the released method has no parameter; Client.Do sends it",
    "Go: POST /stacks/{stack_name}/rollback: deploy": "the released method has no parameter; Client.Do sends it",
    **dict.fromkeys(
        (f"Go: POST /stacks/{{stack_name}}/{each}: keep_secrets" for each in ("revert", "deploys/{number}/redeploy")),
        "the released method has no parameter; UndoStackChange has the field",
    ),
    "Go: POST /variables/parse: keep": "the released method has no parameter; Client.Do sends it",
    "GraphQL: Container.unchecked": "its `health` is `none` then",
    "GraphQL: Container.index": "it follows from the id: report.1.… is the part 0",
}
"""Fields that a client lacks, and why."""
SINGLE = {"GET /health": "health", "GET /overlay": "overlay"}
"""Where GraphQL has the whole answer, of which `FIELDS` names a part."""

FILES = {
    "app deploy": AppSpec,
    "app update web-server": AppSpec,
    "job create": JobSpec,
    "job update": JobSpec,
    "network-policy create": NetworkPolicy,
}
"""What the files of a command describe."""

Routes = Iterable[Route[Any]]


@pytest.mark.slow
def test_the_structs_are_those_of_the_openapi_document() -> None:
    components = build_openapi_document(all_routes(), version="0")["components"]["schemas"]
    names = [name.rpartition(".")[2].rpartition("_")[2] for name in components]
    assert {kind.__name__ for kind in uses(all_routes())} <= {*names, *components}


@pytest.mark.slow
def test_no_client_lacks_a_field() -> None:
    gaps = [*go_gaps(all_routes()), *python_gaps(all_routes())]
    assert sorted(gaps) == sorted(name for name in EXCEPTIONS if not name.startswith("GraphQL")), f"run `{COMMAND}`"


def test_the_details_of_an_app_have_every_field_of_its_spec() -> None:
    """Jobs and backup schedules answer their whole spec."""
    assert not names_in(AppSpec) - names_in(AppDetail), "api/views/app.py: add it to AppDetail"


@pytest.mark.slow
def test_a_field_that_only_a_spec_has_is_found() -> None:
    extended = msgspec.defstruct("JobSpec", [("lasers", int, 0)], bases=(JobSpec,), frozen=True, kw_only=True)
    routes = [
        msgspec.structs.replace(route, body=extended) if route.body is JobSpec else route for route in all_routes()
    ]
    assert "Go: JobSpec.lasers" in list(go_gaps(routes))


def go_gaps(routes: Routes) -> Iterator[str]:
    for kind in uses(routes):
        if kind not in LEFT_OUT and (kind in GO or not is_spelled_out(kind)):
            missing = names_in(kind) - go_fields(name_of(kind, GO))
            yield from (f"Go: {kind.__name__}.{name}" for name in sorted(missing))
    for operation in go_operations(routes):
        if operation.route.body is not None and is_spelled_out(operation.route.body):
            method = re.search(rf"^func \(c \*Client\) {operation.name}\(.*?^}}", go_source(), re.MULTILINE | re.DOTALL)
            sent = set() if method is None else set(re.findall(r'json:"(\w+)', method[0]))
            yield from (f"Go: {operation.route.name}: {name}" for name in sorted(set(operation.fields) - sent))


@cache
def go_source() -> str:
    return "\n".join(path.read_text() for path in GO_CLIENT.rglob("*.go"))


@cache
def go_fields(name: str) -> frozenset[str]:
    """The names in JSON of a Go type's fields, with those of embedded types."""
    declaration = re.search(rf"^type {name} struct {{\n(.*?)^}}", go_source(), re.MULTILINE | re.DOTALL)
    if declaration is None:
        return frozenset()
    embedded = re.findall(r"^\t(\w+)$", declaration[1], re.MULTILINE)
    own = re.findall(r'json:"(\w+)', declaration[1])
    return frozenset(own).union(*(go_fields(each) for each in embedded))


def python_gaps(routes: Routes) -> Iterator[str]:
    for kind, places in uses(routes).items():
        # A part without a model is a mapping, which has all fields.
        model = getattr(models, name_of(kind, PYTHON), None)
        if model is not None and any(not use.body for use in places):
            missing = names_in(kind) - set(model.__struct_fields__)
            yield from (f"Python: {kind.__name__}.{name}" for name in sorted(missing))
    for operation in python_operations(routes):
        if operation.fields and operation.route.body not in SPECS:
            method = inspect.getsource(getattr(Client, operation.name))
            sent = set(re.findall(r'"(\w+)": \w+', method))
            missing = set() if re.search(r"\*\*\w+[,}]", method) else set(operation.fields) - sent
            yield from (f"Python: {operation.route.name}: {name}" for name in sorted(missing))


def names_in(kind: type[Struct]) -> set[str]:
    return {field.encode_name for field in info(kind).fields}


@pytest.mark.parametrize("name", FIELDS)
def test_graphql_has_every_field(name: str) -> None:
    route = next(route for route in all_routes() if route.name == name)
    kind: Any = schema().query_type
    for step in SINGLE.get(name, FIELDS[name]).split("."):
        kind = get_named_type(kind.fields[step].type)
    answer = route.answer if route.listing is None else route.listing.item
    gaps = [gap for gap in graphql_gaps(EventItem if name == "GET /events" else answer, kind) if gap not in EXCEPTIONS]
    assert not gaps, "add these to api/graphql/types.py, or to EXCEPTIONS with the reason"


def graphql_gaps(kind: type[Struct], shown: GraphQLObjectType) -> Iterator[str]:
    for field in info(kind).fields:
        if field.encode_name not in shown.fields:
            yield f"GraphQL: {shown.name}.{field.encode_name}"
            continue
        inner = get_named_type(shown.fields[field.encode_name].type)
        if isinstance(inner, GraphQLObjectType):
            for part in structs_in(field.type):
                yield from graphql_gaps(part, inner)


@pytest.mark.parametrize("command", FILES)
def test_files_of_the_cli_pass_every_field(command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The file has a value for each field, and all of them are sent."""
    bodies: list[dict[str, Any]] = []

    def answer(request: httpx2.Request) -> httpx2.Response:
        if request.method != "GET":
            bodies.append(json.loads(request.content))
        return httpx2.Response(200, json={"success": True, "data": {"revisions": [{"spec": {}}], "replicas": 1}})

    connect_cli(monkeypatch, lambda *_, **__: Client("http://a", transport=httpx2.MockTransport(answer)))
    spec = {field.encode_name: _example(field) for field in info(FILES[command]).fields}
    file = tmp_path / "spec.json"
    file.write_text(json.dumps(spec))
    CliRunner().invoke(cli, [*command.split(), "--file", str(file)])
    assert bodies, "nothing was sent"
    assert not list(_lost(spec, bodies[0])), f"let `hivemind {command}` pass these fields on"


def _example(field: msgspec.inspect.Field) -> Any:
    parts = [part for part in structs_in(field.type) if part not in (AppSpec, JobSpec)]
    if isinstance(field.type, msgspec.inspect.ListType) and parts:
        return [_all_fields(parts[0])]
    return _all_fields(parts[0]) if parts else field.encode_name


def _all_fields(kind: type[Struct]) -> dict[str, Any]:
    return {field.encode_name: _example(field) for field in info(kind).fields}


def _lost(given: Mapping[str, Any], sent: Mapping[str, Any], path: str = "") -> Iterator[str]:
    for name, value in given.items():
        if name not in sent:
            yield path + name
        elif isinstance(value, dict):
            yield from _lost(value, sent[name], f"{path}{name}.")
