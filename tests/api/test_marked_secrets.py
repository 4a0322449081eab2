"""Marked values in the fields that bear secrets, and a search for them in every GET route and GraphQL field."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from typing import Any

import pytest
from graphql import get_named_type, is_object_type, is_required_argument

from api.graphql.schema import schema
from api.routes import all_routes
from api.routes.nouns import NOUNS
from consensus import sealed
from consensus.features import LEVEL
from consensus.model.mount_passwords import hide_passwords
from tests.api.conftest import Client, World
from tests.api.test_scopes import STREAMS

VARIABLE, SECRET = "MARKED-variable", "MARKED-secret"
"""Users who may change an object see its variables. Nobody sees a secret."""
ENV = {"TOKEN": VARIABLE}
SIDE = {"name": "side", "image": "x", "env": ENV}
HOOKED = {"type": "rolling-update", "hooks": {"pre": {"command": "x", "env": ENV}}}
CIFS = {"type": "network", "filesystem": "cifs", "server": "10.0.0.9", "path": "/films"}
S3 = {"type": "s3", "bucket": "store", "access_key_id": "id", "secret_access_key": SECRET}
PLANTED: list[tuple[str, dict[str, Any]]] = [
    ("/security/secrets/create", {"name": "it", "value": SECRET}),
    ("/deploy", {"name": "it", "image": "x", "env": ENV, "sidecars": [SIDE], "update_strategy": HOOKED}),
    ("/deployments", {"app_name": "it", "environment": {"OTHER": VARIABLE}}),
    ("/jobs", {"name": "job", "image": "x", "env": ENV, "init_containers": [SIDE]}),
    (
        "/cicd/pipelines",
        {
            "name": "it",
            "repository_url": "https://example.com/ann/web",
            "build_config": {"docker_image": "x", "build_args": ENV},
            "steps": [{"name": "test", "command": "true", "env": ENV}],
            "deployment_config": {},
            "repository_secret": "it",
            "status_config": {"type": "github", "secret": "it"},
        },
    ),
    ("/cicd/pipelines/it/trigger", {}),
    ("/volumes/create", {"name": "it", **CIFS, "mount_options": f"username=ann,password={SECRET}"}),
    ("/volumes/create", {"name": "data"}),
    ("/backup-schedules", {"name": "it", "volume": "data", "schedule": "@daily", "target": S3, "passphrase": SECRET}),
    ("/helm/repositories", {"name": "it", "url": "https://charts.test", "username": "ann", "password": SECRET}),
    ("/helm/releases", {"name": "chart", "chart": "it/nginx", "values": {"password": "random-1"}}),
    ("/users", {"username": "it", "password": SECRET}),
    ("/auth/api-keys", {"name": "it"}),
]


@pytest.fixture
async def world() -> World:
    made = World()
    await made.found(feature_level=LEVEL)
    admin = Client(made, await made.login())
    for path, body in PLANTED:
        status, answer = await admin.send("POST", path, body)
        assert status < 300, (path, answer)
    await made.app.journal.flush()
    return made


def list_selections(field: Any, depth: int) -> Iterator[str]:
    """Selections that together have all scalars below `field`: one for each object, since queries are limited."""
    kind: Any = get_named_type(field.type)
    if not is_object_type(kind):
        yield ""
        return
    limit = "(limit: 10)" if "limit" in field.args else ""
    objects = {name: inner for name, inner in kind.fields.items() if is_object_type(get_named_type(inner.type))}
    yield f"{limit} {{ __typename {' '.join(name for name in kind.fields if name not in objects)} }}"
    for name, inner in objects.items() if depth > 1 else ():
        # A noun has a query of its own, which goes deeper.
        below = 1 if get_named_type(inner.type).name in {noun.name for noun in NOUNS} else depth - 1
        yield from (f"{limit} {{ {name} {selection} }}" for selection in list_selections(inner, below))


async def read_everything(world: World, name: str) -> dict[str, str]:
    """Request → its answer to the user, for every GET route with each key that the state has, and all of GraphQL."""
    client, headers, state = world.app.test_client(), await world.login(name), world.machine.state
    ids = {"it", "job", "chart", *state.tasks, *state.deployments}
    runs = {*state.runs, *state.pipeline_runs}
    paths = {
        re.sub(r"\{\w+\}", each, route.path.replace("{run_id}", run))
        for route in all_routes()
        if route.reads and route.name not in STREAMS and route.media_type == "application/json"
        for each in ids
        for run in runs
    } - {"/openapi.json"}
    answers = {path: await client.get(f"/api{path}", headers=headers) for path in sorted(paths)}
    for name, field in schema().query_type.fields.items():  # type: ignore[union-attr]
        if any(is_required_argument(argument) for argument in field.args.values()):
            continue
        for selection in list_selections(field, depth=3):
            query = f"{{ {name} {selection} }}"
            answers[query] = await client.post("/api/graphql", json={"query": query}, headers=headers)
            assert answers[query].status_code == 200, await answers[query].get_data()
    return {request: str(await answer.get_data(as_text=True)) for request, answer in answers.items()}


def find(answers: dict[str, str], *marks: str) -> set[str]:
    spellings = [spelling for mark in marks for spelling in (mark, base64.b64encode(mark.encode()).decode())]
    return {request for request, text in answers.items() if any(spelling in text for spelling in spellings)}


async def test_viewers_read_no_variables_and_nobody_reads_secrets(world: World) -> None:
    of_admin, of_viewer = await read_everything(world, "admin"), await read_everything(world, "vera")
    assert find(of_admin, VARIABLE) >= {"/apps/it", "/jobs/job", "/cicd/pipelines/it"}
    assert {query.split()[1] for query in find(of_admin, VARIABLE) if query[0] == "{"} >= {"apps", "pipelines"}
    assert find(of_admin, "username=ann") >= {"/volumes", "/volumes/it"}
    assert find(of_admin, SECRET, "random-1") == set()
    assert find(of_viewer, SECRET, "random-1", VARIABLE) == set()


async def test_a_mount_password_is_stored_sealed_and_not_quoted_in_refusals(world: World, admin: Client) -> None:
    volume = next(volume for volume in world.machine.state.volumes.values() if volume.type == "network")
    assert volume.mount_options == "username=ann,password=<hidden>"
    # The key of these tests seals nothing.
    assert list(sealed.values(volume)) == [f"username=ann,password={SECRET}".encode()]
    assert volume in sealed.rows(world.machine.state)
    olga = Client(world, await world.login("olga"))
    for password, expected in ((f"{SECRET} x", 400), ("<hidden>", 400), (f"{SECRET},,bind", 403)):
        body = {"name": "other", **CIFS, "mount_options": f"password={password}"}
        status, error = await olga.send("POST", "/volumes/create", body)
        assert (status, SECRET in error["message"]) == (expected, False)


async def test_hidden_values_of_a_release_can_be_sent_back(world: World, admin: Client) -> None:
    values = (await admin.get("/helm/releases/chart"))["values"]
    assert values == {"password": "<hidden>"}
    body = {"chart": "it/nginx", "values": values}
    assert (await admin.send("PUT", "/helm/releases/chart", body))[0] == 200
    status, rendered = await admin.send("POST", "/helm/templates", {"name": "chart", **body})
    assert (status, "random-1" in str(rendered)) == (200, False)
    status, error = await admin.send("POST", "/helm/releases", {"name": "other", **body})
    assert (status, error["message"].partition(":")[0]) == (400, "values.password")


@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ("password=a,,b,vers=3", "password=<hidden>,vers=3"),
        ("user=ann%a b,PASS=c", "user=ann%<hidden>,PASS=<hidden>"),
        ("name=ann,secret=AQ==", "name=ann,secret=<hidden>"),
        ("username=ann,sec=ntlmssp", "username=ann,sec=ntlmssp"),
    ],
)
def test_every_spelling_of_a_mount_password_is_hidden(options: str, shown: str) -> None:
    assert hide_passwords(options) == shown
