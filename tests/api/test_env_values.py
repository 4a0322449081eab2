"""Tests that environment variable values are hidden from viewers, in REST and in GraphQL."""

import json
from typing import Any

import pytest
from msgspec import convert

from api.catalog import all_routes
from consensus import commands
from consensus.authorization.access import Access
from consensus.model.app_spec import STACK_LABEL
from consensus.model.deployment import Change
from consensus.model.job import JobSpec
from tests.api.conftest import Client
from tests.api.seeding import Seeded
from tests.api.test_scopes import scoped

ENV = {"TOKEN": "hunter2"}
SIDE = {"name": "proxy", "image": "x", "env": ENV}
STRATEGY = {"type": "rolling-update", "hooks": {"pre": {"command": "x", "env": ENV}}}
FIELDS = """{
    apps { env init_containers { env } sidecars { env } update_strategy history { spec } }
    deployments { environment }
    jobs { spec }
    containers { environment }
}"""


async def fetch_responses_with_variables(client: Client, container: str, deployment: str) -> str:
    """All answers that have the variables."""
    paths = ("/apps/web", "/apps/web/history", f"/containers/{container}", f"/deployments/{deployment}", "/jobs/tidy")
    answers = [await client.get(path) for path in paths]
    status, body, _ = await client.request("POST", "/graphql", {"query": FIELDS})
    assert (status, "errors" in body) == (200, False), body
    for answer in (*answers, *(row for rows in body["data"].values() for row in rows)):
        assert "TOKEN" in json.dumps(answer), answer
    return json.dumps([*answers, body])


async def test_only_users_who_may_change_an_app_see_the_values(world: Any, admin: Any, make_client: Any) -> None:
    (container,) = await world.deploy(
        "web", replicas=1, env=ENV, sidecars=[SIDE], init_containers=[SIDE], update_strategy=STRATEGY
    )
    await world.propose(commands.CreateJob(convert({"name": "tidy", "image": "x", "env": ENV}, JobSpec)))
    made = await world.propose(commands.CreateDeployment(app="web", change=Change(environment=ENV)))
    olga, vera = [make_client(world, await world.login(name)) for name in ("olga", "vera")]
    editor = await scoped(world, ("*", "*", "namespace/default"), name="ed")
    reader = await scoped(world, ("read", "*", "namespace/default"), ("update", "apps", "namespace/shop"), name="rita")
    for client in (admin, olga, editor):
        assert "hunter2" in await fetch_responses_with_variables(client, container, made.deployment_id)
    for client in (vera, reader, vera):
        text = await fetch_responses_with_variables(client, container, made.deployment_id)
        assert "hunter2" not in text
        assert "<hidden>" in text


async def test_a_spec_with_hidden_values_is_refused(admin: Any) -> None:
    status, error = await admin.send("POST", "/deploy", {"name": "web", "image": "x", "env": {"TOKEN": "<hidden>"}})
    assert (status, error["message"].partition(",")[0]) == (400, "env: expected the value of TOKEN")


def make_spec_with_headers(value: str) -> dict[str, Any]:
    headers = {"Authorization": value}
    probe = {"http": {"port": 80, "headers": headers}}
    return {
        "name": "web",
        "image": "x",
        "ports": [{"container_port": 80}],
        "routes": [{"domain": "shop.example", "headers": {"request": headers}}],
        "sidecars": [{"name": "proxy", "image": "x", "readiness_check": probe}],
        **dict.fromkeys(("health_check", "startup_check", "readiness_check"), probe),
        "pre_stop": probe,
    }


@pytest.mark.slow
async def test_no_route_shows_a_viewer_the_request_headers(world: Any, admin: Client) -> None:
    seeded = await Seeded(world, "default").make()
    spec = make_spec_with_headers("Bearer hunter2") | {"labels": {STACK_LABEL: "default"}}
    status, made = await admin.send("POST", "/deploy", spec)
    assert status == 201, made
    updated = (await admin.send("PUT", "/apps/web", spec | {"image": "y"}))[1]
    seeded.app, seeded.container, seeded.deployment = "web", made["container_ids"][0], updated["deployment_id"]
    paths = [
        seeded.path(route, domain="shop.example", service_name="web")
        for route in all_routes()
        if route.reads
        and route.media_type == "application/json"
        and route.access > Access.PUBLIC
        and "{volume_name}/" not in route.path
    ]
    query = {"query": "{ apps { history { spec } } domains { routes { settings { headers { request } } } } }"}

    async def list_revealing_paths(client: Client) -> set[str]:
        found = {path: await client.request("GET", path) for path in paths}
        found["/graphql"] = await client.request("POST", "/graphql", query)
        return {path for path, (_, body, _) in found.items() if "hunter2" in json.dumps(body)}

    assert await list_revealing_paths(admin) >= {"/apps/web", "/apps/web/history", "/graphql"}
    assert await list_revealing_paths(Client(world, await world.login("vera"))) == set()


async def test_a_spec_with_hidden_headers_is_refused(admin: Client) -> None:
    status, error = await admin.send("POST", "/deploy", make_spec_with_headers("<hidden>"))
    assert status == 400
    for field in ("health_check.http.headers", "routes[0].headers.request"):
        assert f"{field}: expected the value of Authorization" in error["message"]
