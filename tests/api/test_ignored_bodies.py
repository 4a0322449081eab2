"""Tests that a write route without a body refuses a body that asks for something other than what it would do."""

import dataclasses
from typing import Any

import pytest

from api.catalog import all_routes
from api.http.parameter import Kind
from api.resources.route import Route
from tests.api.conftest import Client, World
from tests.api.valid_requests import prepare_request

WITHOUT_BODY = [route for route in all_routes() if not route.reads and route.body is None]
WEBHOOK = "POST /cicd/webhooks/{hook_id}"


async def deploy_namesakes(admin: Client) -> None:
    for namespace in ("default", "staging"):
        assert (await admin.send("POST", "/deploy", {"name": "up", "image": "up:1", "namespace": namespace}))[0] == 201


@pytest.mark.slow
@pytest.mark.parametrize("route", WITHOUT_BODY, ids=lambda route: route.name)
async def test_every_write_without_a_body_refuses_parameters_in_one(route: Route[Any]) -> None:
    fields = {each.name: True if each.kind is Kind.BOOLEAN else "other" for each in route.parameters}
    fields |= {"namespace": "other", "dry_run": True}
    async with prepare_request(route) as request:
        if route.upload:
            harmless: Any = b'{"namespace": "other", "dry_run": true}'
        elif route.name == WEBHOOK:
            harmless = request.body | fields
        else:
            harmless, index = {"reason": "tidying", "dry_run": False}, request.world.fsm.index
            for name, value in fields.items():
                answer = await dataclasses.replace(request, body={name: value}).send()
                assert answer.status_code == 400, name
                assert (await answer.get_json())["error"]["message"].startswith(f"{name}: ")
            assert request.world.fsm.index == index
        answer = await dataclasses.replace(request, body=harmless).send()
        assert answer.status_code < 300, await answer.get_json()


@pytest.mark.parametrize(
    ("path", "body", "advice"),
    [
        ("/apps/up", {"namespace": "staging"}, "put it in the query"),
        ("/apps/up?namespace=staging", {"namespace": "default"}, "put it in the query"),
        ("/apps/up?discard_files=true", {"discard_files": False}, "put it in the query"),
        ("/apps/up", {"discard_files": "perhaps"}, "put it in the query"),
        ("/apps/up", {"dry_run": True}, "has no such parameter"),
    ],
)
async def test_a_contradicting_body_changes_nothing(
    admin: Client, world: World, path: str, body: dict[str, Any], advice: str
) -> None:
    await deploy_namesakes(admin)
    apps, operations = world.fsm.state.apps, [{"method": "DELETE", "path": path, "body": body}]
    status, error = await admin.send("DELETE", path, body)
    assert (status, error["message"].split(":")[0]) == (400, *body)
    assert advice in error["message"]
    assert (await admin.request("DELETE", path, body, **{"Idempotency-Key": "once"}))[0] == 400
    assert (await admin.send("POST", "/batch", {"operations": operations}))[1]["results"][0]["error"] == error
    assert (await admin.send("POST", "/batch", {"operations": operations, "atomic": True}))[0] == 400
    assert world.fsm.state.apps == apps


@pytest.mark.parametrize(
    ("path", "body"),
    [
        *(("/apps/up", body) for body in (b"", b"{}", b"null", b"[1]", b"namespace=staging", b'{"\xff": 1}')),
        ("/apps/up", b'{"name": "up", "force": true, "namespace": null, "discard_files": false}'),
        ("/apps/up", b'{"namespace": "default"}'),
        ("/apps/up", b'{"namespace": ""}'),
        ("/apps/up?namespace=staging&discard_files=1", b'{"namespace": "staging", "discard_files": true}'),
    ],
)
async def test_a_harmless_body_is_ignored(admin: Client, world: World, path: str, body: bytes) -> None:
    await deploy_namesakes(admin)
    answer = await world.app.test_client().delete(f"/api{path}", data=body, headers=admin.headers)
    assert (answer.status_code, len(world.fsm.state.apps)) == (200, 1)


async def test_the_body_may_name_the_namespace_in_which_the_name_was_found(admin: Client) -> None:
    await admin.send("POST", "/deploy", {"name": "up", "image": "up:1", "namespace": "staging"})
    assert (await admin.send("DELETE", "/apps/up", {"namespace": "default"}))[0] == 400
    assert (await admin.send("DELETE", "/apps/up", {"namespace": "staging"}))[0] == 200


async def test_a_body_too_large_to_check_is_refused(admin: Client, world: World) -> None:
    await deploy_namesakes(admin)
    body = {"padding": "x" * world.deps.settings.body_limit_bytes, "namespace": "staging"}
    assert (await admin.send("DELETE", "/apps/up", body))[0] == 413
    assert len(world.fsm.state.apps) == 2
