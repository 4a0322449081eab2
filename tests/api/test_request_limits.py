"""Tests that small requests that expand to large amounts of work are refused with the name of the limit."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec import inspect

from api.catalog import all_routes
from api.dispatch import batch
from api.http.body import decode
from api.http.errors import InvalidRequest
from consensus.encoding import expansion_limits
from tests.api.conftest import Client, World

DEEP = json.loads("[" * 300 + "]" * 300)


def make_nested_value(kind: inspect.Type) -> object:
    """A value of `kind` that has DEEP in its first field of any type, and nothing else; None if it has none."""
    match kind:
        case inspect.AnyType():
            return DEEP
        case inspect.Metadata():
            return make_nested_value(kind.type)
        case inspect.UnionType():
            return next(filter(None, map(make_nested_value, kind.types)), None)
        case inspect.CollectionType() if inner := make_nested_value(kind.item_type):
            return [inner]
        case inspect.DictType() if inner := make_nested_value(kind.value_type):
            return {"a": inner}
        case inspect.StructType():
            required = {field.encode_name: "a" for field in kind.fields if field.required}
            nested = (
                {**required, field.encode_name: inner}
                for field in kind.fields
                if (inner := make_nested_value(field.type))
            )
            return next(nested, None)
    return None


def test_every_body_that_accepts_arbitrary_json_limits_its_depth() -> None:
    kinds = {route.body for route in all_routes() if route.body is not None}
    bodies = {kind: body for kind in kinds if (body := make_nested_value(inspect.type_info(kind)))}
    assert len(bodies) >= 5
    for kind, body in bodies.items():
        with pytest.raises(InvalidRequest, match="the limit of 100 levels"):
            decode(json.dumps(body).encode(), kind)


@pytest.mark.slow
def test_every_expansion_is_refused_under_a_memory_cap() -> None:
    program = [sys.executable, "-m", "tests.api.expanding_requests"]
    output = subprocess.check_output(program, cwd=Path(__file__).parents[2], text=True)
    responses = [json.loads(line) for line in output.splitlines()]
    assert len(responses) >= 71
    assert [each for each in responses if each[1] != 400 or not re.search(r"the limit( of \d|\))", each[2])] == []


async def test_the_stages_of_a_request_share_its_budget(admin: Client, monkeypatch) -> None:
    monkeypatch.setattr(expansion_limits, "MAX_REQUEST_BYTES", 50_000)
    file = f"services: {{web: {{image: i, command: [{'x' * 10_000}]}}}}"
    for _ in range(3):
        assert (await admin.send("POST", "/stacks/s/compose", {"file": file}))[0] == 200
    status, error = await admin.send("POST", "/catalog/install", {"template_files": {"a.yaml": file}})
    assert status == 400
    assert "all documents of the request" in error["message"]


async def test_exposed_ranges_of_a_stack_are_counted(world: World) -> None:
    compose = {"services": {"web": {"image": "i", "expose": ["1-65535"] * 500}}}
    status, error = await Client(world, await world.login()).send("PUT", "/stacks/s", {"compose": compose})
    assert (status, error["message"]) == (400, "more than 1,000,000 values (the limit), ranges of ports included")


async def test_aliases_of_a_long_graphql_field_are_counted(world: World, admin: Client) -> None:
    await world.deploy("web", replicas=1, env={"A": "x" * 500_000})
    query = '{app(id: "web") {' + " ".join(f"a{i}: env" for i in range(150)) + "}}"
    status, answer, _ = await admin.request("POST", "/graphql", {"query": query})
    assert (status, answer["data"]) == (400, None)
    assert "32 MiB (the limit)" in answer["errors"][0]["message"]
    status, answer, _ = await admin.request("POST", "/graphql", {"query": '{app(id: "web") {a: env b: env c: env}}'})
    assert (status, len(answer["data"]["app"])) == (200, 3)


async def test_a_batch_stops_when_its_response_reaches_the_size_limit(world: World, admin: Client, monkeypatch) -> None:
    monkeypatch.setattr(batch, "MAX_RESPONSE_BYTES", 1 << 20)
    await world.deploy("web", replicas=1, labels={"a": "x" * 600_000})
    operations = [{"method": "GET", "path": "/apps/web"}] * 2 + [{"method": "DELETE", "path": "/apps/web"}]
    _, answer = await admin.send("POST", "/batch", {"operations": operations})
    assert answer["results"][0]["success"]
    assert answer["results"][2]["error"]["message"] == "not run: the earlier results exceed the limit of 1 MiB"
    assert "web" in world.fsm.state.apps
