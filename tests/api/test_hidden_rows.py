"""Tests that every route responds to an object that the client may not see as it does to a missing object."""

from typing import Any

import pytest
from msgspec.structs import replace
from quart.testing.connections import WebsocketResponseError

from api.catalog import all_routes
from api.resources.route import Route
from consensus import commands
from consensus.authorization.access import Access
from consensus.store.tables import NAMESPACED_TABLES
from runtime.logs.removed_container import FormerContainer
from tests.api.conftest import Client
from tests.api.seeding import Seeded
from tests.api.test_scopes import OURS, scoped

ABOUT_ROWS = [route for route in all_routes() if route.place is not None]
IN_BODY = ("/scale", "/restart", "/deployments", "/volumes/delete")


class DefaultNamespaceNames(Seeded):
    """The objects of `default`, under names that do not say so."""

    def __init__(self, world: Any, word: str) -> None:
        super().__init__(world, word)
        self.namespace = "default"


class MissingNames(DefaultNamespaceNames):
    """Names that no object has, as long as those of DefaultNamespaceNames."""

    def __init__(self, world: Any, word: str) -> None:
        super().__init__(world, word)
        self.container, self.run, self.deployment, self.pipeline_run = (f"{word}-{n}" for n in range(4))


async def fetch_normalized_response(
    client: Client, method: str, path: str, body: Any, names: Seeded
) -> tuple[int, str]:
    """Status and body, with the names of `names` replaced."""
    sent = {} if body is None else {"json": body}
    got = await client._client.open("/api" + path, method=method, headers=client.headers, **sent)
    text = str(await got.get_data(as_text=True))
    for field in ("container", "run", "deployment", "pipeline_run", "app", "job", "volume", "service", "alert"):
        text = text.replace(getattr(names, field), field)
    text = text.replace(names.kept_copy, "kept_copy")
    return int(got.status_code), text.replace("hidden-", "").replace("absent-", "")


@pytest.mark.slow
@pytest.mark.parametrize("route", ABOUT_ROWS, ids=lambda route: route.name)
async def test_a_hidden_object_gets_the_same_response_as_a_missing_one(world: Any, route: Route) -> None:
    """Also where the request is wrong in other ways."""
    hidden, absent = await DefaultNamespaceNames(world, "hidden").make(), MissingNames(world, "absent")
    clients = [await scoped(world, OURS), await scoped(world, OURS, ("*", "*", "namespace/b"), name="both")]
    await world.app.journal.flush()
    before = world.fsm.state
    requests = [(query, False) for query in ("", "?namespace=default", "?namespace=ours")]
    if route.permission != "logs:read":
        # Logs outlive containers, so that their handler answers for missing ids, which are random.
        requests += [("?unknown=x", False), ("", not route.reads)]
    for client in clients:
        for query, is_wrong in requests:
            answers = []
            for names in (hidden, absent):
                body = None if route.reads else {"wrong": 1} if is_wrong else names.body(route)
                index = world.fsm.index
                got = await fetch_normalized_response(client, route.method, names.path(route) + query, body, names)
                await world.app.journal.flush()
                growth = world.fsm.index - index
                assert growth == 0 or route.required_permission.access is not Access.VIEW, "a read has written"
                answers.append((*got, growth))
            assert answers[0] == answers[1], (query, is_wrong)
            assert answers[0][0] == 404 or "unknown" in query or is_wrong, answers[0]
    for table in NAMESPACED_TABLES:
        assert getattr(world.fsm.state, table) == getattr(before, table)


@pytest.mark.parametrize("prefix", ["", "default/", "ours/"])
@pytest.mark.parametrize("path", IN_BODY)
async def test_names_in_request_bodies_do_not_reveal_hidden_objects(world: Any, path: str, prefix: str) -> None:
    hidden, absent = await DefaultNamespaceNames(world, "hidden").make(), MissingNames(world, "absent")
    client = await scoped(world, OURS)
    route = next(route for route in all_routes() if route.name == f"POST {path}")
    answers = []
    for names in (hidden, absent):
        body = names.body(route)
        field = "app_name" if "app_name" in body else "name"
        answers.append(
            await fetch_normalized_response(client, "POST", path, body | {field: prefix + body[field]}, names)
        )
    assert answers[0] == answers[1]
    assert answers[0][0] == 404, answers[0]


async def test_batches_and_graphql_treat_hidden_objects_as_missing(world: Any) -> None:
    hidden, absent = await DefaultNamespaceNames(world, "hidden").make(), MissingNames(world, "absent")
    client = await scoped(world, OURS)
    for atomic in (False, True):
        answers = []
        for names in (hidden, absent):
            operations = [{"method": "DELETE", "path": f"/apps/{names.app}"}]
            answers.append(
                await fetch_normalized_response(
                    client, "POST", "/batch", {"operations": operations, "atomic": atomic}, names
                )
            )
        assert answers[0] == answers[1]
        assert "resource_not_found" in answers[0][1]
    for names in (hidden, absent):
        query = f"""{{ app(id: "{names.app}") {{ name }} other: app(id: "default/{names.app}") {{ name }}
            container(id: "{names.container}") {{ id }} alert(id: "{names.alert}") {{ id }} }}"""
        got = await (
            await client._client.post("/api/graphql", json={"query": query}, headers=client.headers)
        ).get_json()
        assert got == {"data": {"app": None, "other": None, "container": None, "alert": None}}


@pytest.mark.parametrize("path", ["exec", "port-forward?port=80"])
async def test_websockets_treat_hidden_objects_as_missing(world: Any, path: str) -> None:
    hidden, absent = await DefaultNamespaceNames(world, "hidden").make(), MissingNames(world, "absent")
    client = await scoped(world, OURS)
    answers = []
    for names in (hidden, absent):
        for reference in (names.container, names.app, f"{names.app}-1"):
            url = f"/api/containers/{reference}/{path}"
            async with client._client.websocket(url, headers=client.headers) as socket:
                with pytest.raises(WebsocketResponseError) as refused:
                    await socket.receive()
            response = refused.value.response
            text = (await response.get_data(as_text=True)).replace(reference, "NAME")
            answers.append((response.status_code, text))
    assert answers == [answers[0]] * 6
    assert answers[0][0] == 404


async def test_a_hidden_app_does_not_shadow_a_visible_one(world: Any, admin: Client) -> None:
    """Short names of containers, filters, and repeated requests, with another team's `web` and `web-1` in `default`."""
    client = await scoped(world, OURS)
    (mine, _) = await world.deploy("web", namespace="ours")
    for name in ("web", "web-1"):
        await world.deploy(name)
    assert (await client.get("/containers/web-1"))["id"] == mine
    key = {"Idempotency-Key": "k"}
    assert [(await client.request("DELETE", "/apps/web", None, **key))[0] for _ in range(2)] == [200, 200]
    assert (await client.get("/events?resources=app/web&types=container_created"))["events"] != []
    assert (await admin.get("/apps/web"))["namespace"] == "default"


async def test_logs_of_removed_containers_are_hidden_too(world: Any) -> None:
    """Also where an app of the same name runs elsewhere."""
    for namespace in ("default", "ours"):
        await world.deploy("web", namespace=namespace, replicas=1)
    tasks = {task.app: task for task in world.fsm.state.tasks.values()}
    world.containers.removed["node-1"] = [
        FormerContainer(task=replace(tasks["web"], id="web.1.theirs"), namespace="default"),
        FormerContainer(task=replace(tasks["ours/web"], id="web.1.ours", app="web"), namespace="ours"),
    ]
    client = await scoped(world, OURS)
    await world.propose(commands.DeleteApp("ours/web"))
    await world.propose(commands.ReportTasks("node-1", [], [tasks["ours/web"].id]))
    status, error = await client.send("GET", "/containers/web.1.theirs/logs")
    assert (status, error["message"]) == (404, "there is no container 'web.1.theirs'")
    assert (await client.send("GET", "/apps/web/logs"))[0] == 404
    lines = (await client.get("/apps/web/logs?previous=true"))["logs"].splitlines()
    assert {line.partition(" ")[0] for line in lines} == {"web.1.ours"}


async def test_visible_objects_return_403_and_refusals_are_audited(world: Any, admin: Client) -> None:
    await world.deploy("web")
    reader = await scoped(world, OURS, ("read", "apps", "namespace/default"))
    status, error = await reader.send("DELETE", "/apps/web")
    assert (status, error["message"].partition(",")[0]) == (
        403,
        "this needs permission apps:delete in namespace/default",
    )
    client = await scoped(world, OURS, name="olaf")
    for path in ("/apps/web", "/apps/web?namespace=default"):
        for method in ("GET", "DELETE"):
            assert (await client.send(method, path))[0] == 404
    await world.app.journal.flush()
    notes = {(note["user_id"], note["target"], note["outcome"]) for note in (await admin.get("/audit"))["records"]}
    assert ("nora", "/apps/web", "permission_denied") in notes
    assert {note for note in notes if note[0] == "olaf" and note[2] != "done"} == {
        ("olaf", "/apps/web", "not_found"),
        ("olaf", "/apps/web?namespace=default", "not_found"),
    }
