"""Tests that the OpenAPI 3.1.0 document, with JSON Schema 2020-12 schemas, describes every route."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import msgspec
import pytest
from jsonschema import Draft202012Validator

from api.catalog import all_routes, list_websocket_routes
from api.http.responses import JSON
from api.openapi.document import build_openapi_document
from api.openapi.examples import make_example
from api.resources.listing import _list_selectable_field_names, select_fields
from api.resources.route import Route
from tests.api.valid_requests import prepare_request

ROUTES = all_routes()
DOCUMENT = build_openapi_document(ROUTES, version="1", sockets=list_websocket_routes())


def find_refs(value: Any) -> list[str]:
    if isinstance(value, dict):
        own = [value["$ref"]] if isinstance(value.get("$ref"), str) else []
        return own + [ref for item in value.values() for ref in find_refs(item)]
    if isinstance(value, list):
        return [ref for item in value for ref in find_refs(item)]
    return []


def test_every_operation_has_a_summary_of_one_short_sentence() -> None:
    summaries = [operation["summary"] for item in DOCUMENT["paths"].values() for operation in item.values()]
    assert [each for each in summaries if not re.fullmatch(r"[A-Z][a-z]+ .{2,110}[^.]", each)] == []


def test_every_route_is_documented_and_every_reference_resolves() -> None:
    operations = {(m.upper(), path) for path, item in DOCUMENT["paths"].items() for m in item}
    assert operations == {(route.method, route.path) for route in ROUTES}
    for ref in find_refs(DOCUMENT):
        node = DOCUMENT
        for step in ref.removeprefix("#/").split("/"):
            node = node[step]
    ids = [o["operationId"] for item in DOCUMENT["paths"].values() for o in item.values()]
    assert len(ids) == len(set(ids))


@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.name)
def test_examples_can_be_converted_to_their_types(route: Route) -> None:
    for kind in (route.body, route.answer, route.listing and route.listing.item):
        if kind is not None:
            msgspec.convert(make_example(kind), kind)


@pytest.mark.parametrize("route", [r for r in ROUTES if r.access], ids=lambda route: route.name)
def test_every_operation_documents_its_permission_and_path_parameters(route: Route) -> None:
    operation = DOCUMENT["paths"][route.path][route.method.lower()]
    assert operation.get("x-permission", "") == route.permission
    assert {p["name"] for p in operation["parameters"] if p["in"] == "path"} == set(
        re.findall(r"\{(\w+)\}", route.path)
    )


def list_documented_bodies(route: Route) -> Iterator[tuple[str, dict[str, Any]]]:
    """The documented JSON bodies of an operation, each with its name: "request", or the status of a response."""
    operation = DOCUMENT["paths"][route.path][route.method.lower()]
    if JSON in operation.get("requestBody", {}).get("content", {}):
        yield "request", operation["requestBody"]["content"][JSON]
    for status, response in operation["responses"].items():
        if JSON in response.get("content", {}):
            yield status, response["content"][JSON]


@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.name)
def test_every_body_has_an_example_that_its_schema_allows(route: Route) -> None:
    """JSON Schema 2020-12, as OpenAPI 3.1 uses it."""
    documented = [name for name, _ in list_documented_bodies(route)]
    assert ("request" in documented) is (route.body is not None)
    assert str(route.status) in documented or route.media_type != JSON
    for name, content in list_documented_bodies(route):
        validator = Draft202012Validator({**content["schema"], "components": DOCUMENT["components"]})
        problems = [f"{name} {error.json_path}: {error.message}" for error in validator.iter_errors(content["example"])]
        assert not problems


@pytest.mark.parametrize("route", [r for r in ROUTES if r.body is not None], ids=lambda route: route.name)
def test_examples_of_request_bodies_pass_validation(route: Route) -> None:
    """`problems` checks rules that the field types cannot express."""
    body = msgspec.convert(make_example(route.body), route.body)
    if hasattr(body, "problems"):
        assert list(body.problems()) == []


@pytest.mark.slow
async def test_the_document_and_its_page_need_no_login_and_no_external_files(world: Any, make_client: Any) -> None:
    client = world.app.test_client()
    answer = await client.get("/api/openapi.json")
    assert (await answer.get_json())["openapi"] == "3.1.0"
    page = await (await client.get("/api/docs")).get_data(as_text=True)
    assert page.count("<details>") == len(ROUTES) + len(list_websocket_routes())
    assert "<script" not in page
    assert not re.findall(r'(?:src|href)="(?:https?:)?//', page)


def test_every_websocket_is_in_the_document_and_the_manual() -> None:
    page = (Path(__file__).parents[2] / "hivemind/docs/reference/websockets.md").read_text()
    for socket in list_websocket_routes():
        described = DOCUMENT["x-websockets"][socket.path]
        assert not described["description"].startswith("None"), "its handler needs a docstring"
        for word in (f"/api{socket.path}", *(parameter.name for parameter in socket.parameters)):
            assert f"`{word}`" in page


@pytest.mark.slow
async def test_every_list_takes_the_documented_sort_keys_and_filters() -> None:
    for route in (route for route in ROUTES if route.listing):
        parameters = DOCUMENT["paths"][route.path]["get"]["parameters"]
        assert len(parameters) == len({(each["name"], each["in"]) for each in parameters}), route.name
        keys = next(each["schema"]["enum"] for each in parameters if each["name"] == "sort")
        async with prepare_request(route) as request:
            item = (await request.world.send("GET", request.path))[route.listing.key][0]
            assert "name" in keys or "name" not in item, route.name
            filters = {key: item[key] for key in keys if isinstance(item.get(key), str) and item[key]}
            found = await request.world.send("GET", f"{request.path}?{urlencode(filters | {'sort': keys[0]})}")
            assert item in found[route.listing.key], route.name


@pytest.mark.slow
async def test_every_list_is_valid_with_each_selected_field() -> None:
    for route in (route for route in ROUTES if route.listing):
        page = dict(list_documented_bodies(route))["200"]["schema"]["properties"]["data"]["properties"][
            route.listing.key
        ]
        validator = Draft202012Validator({**page, "components": DOCUMENT["components"]})
        async with prepare_request(route) as request:
            real = (await request.world.send("GET", request.path))[route.listing.key]
        items = [*real[:1], make_example(route.listing.item)]
        for name in _list_selectable_field_names(route.listing.item):
            assert validator.is_valid(select_fields(items, [name], route.listing.item)), (route.name, name)
        assert not validator.is_valid([{name: [[]] for name in real[0]}]), route.name


def test_no_struct_has_the_name_of_a_partial_schema() -> None:
    schemas = DOCUMENT["components"]["schemas"]
    assert [name for name in schemas if name.startswith("Partial") and "required" in schemas[name]] == []
