"""Tests that names are unique per namespace, and that each route resolves a name in the requested namespace."""

from typing import Any

import pytest

from api.catalog import all_routes
from api.resources.name_resolution import map_path_variable_tables
from api.resources.route import Route
from consensus.queries.namespace_authorization import NAMED_TABLES
from consensus.store.tables import NAMESPACED_TABLES, find_namespace
from tests.api.conftest import Client
from tests.api.seeding import Seeded
from tests.api.test_scopes import scoped

BOTH = ("default", "shop")
NAMED = [route for route in all_routes() if map_path_variable_tables(route.path)]
IN_BODY = [route for route in all_routes() if route.path in ("/scale", "/restart", "/deployments", "/volumes/delete")]


class Alike(Seeded):
    """One object of each kind, with the same names in every namespace."""

    def __init__(self, world: Any, namespace: str) -> None:
        super().__init__(world, namespace)
        self.app = self.volume = self.service = self.schedule = self.secret = self.config_file = self.pipeline = "db"
        self.job = "nightly"


def list_rows(world: Any, namespace: str) -> dict[tuple[str, str], Any]:
    """The rows stored in `namespace`."""
    state = world.fsm.state
    return {
        (table, key): row
        for table in NAMESPACED_TABLES
        for key, row in getattr(state, table).items()
        if find_namespace(state, table, key) == namespace
    }


async def send_request(client: Client, route: Route, path: str, body: Any) -> tuple[int, str]:
    # HEAD gets the same status as GET without starting a stream.
    method = "HEAD" if route.reads and route.media_type != "application/json" else route.method
    answer = await client._client.open(
        "/api" + path, method=method, headers=client.headers, **({} if body is None else {"json": body})
    )
    return int(answer.status_code), str(await answer.get_data(as_text=True))


def test_the_named_tables_are_exactly_those_in_route_paths() -> None:
    assert {"apps", "jobs", "services", "volumes", "backup_schedules"} <= NAMED_TABLES
    assert {table for route in NAMED for table in map_path_variable_tables(route.path).values()} == NAMED_TABLES


@pytest.mark.slow
@pytest.mark.parametrize("route", NAMED, ids=lambda route: route.name)
async def test_each_route_finds_its_named_row_in_the_requested_namespace(
    world: Any, admin: Client, route: Route
) -> None:
    seeded = [await Alike(world, namespace).make() for namespace in BOTH]
    for each in seeded if route.path.startswith("/databases") else ():
        await each.add_database("pg")
    shop = seeded[-1]
    body = None if route.reads else shop.body(route)
    if body is not None:
        body = {name: value for name, value in body.items() if name != "namespace"}
    before = {namespace: list_rows(world, namespace) for namespace in BOTH}
    status, text = await send_request(admin, route, shop.path(route) + "?namespace=shop", body)
    # These routes have found the row, which lacks what they need.
    assert status != 404 or "'shop/db' has no earlier revision" in text or "pg is not a database from" in text, text
    after = {namespace: list_rows(world, namespace) for namespace in BOTH}
    assert after["default"] == before["default"]
    if route.reads:
        assert "default" not in text
        assert not text or "shop" in text or "/" not in text
    elif status < 300 and route.replicated and not route.path.endswith(("/resume", "/start", "/owner")):
        assert after["shop"] != before["shop"]
        assert "shop/" not in text
    if "{run_id}" not in route.path:
        status, text = await send_request(admin, route, shop.path(route) + "?namespace=elsewhere", body)
        assert status == 404, text


@pytest.mark.parametrize("route", [route for route in IN_BODY if not route.reads], ids=lambda route: route.name)
@pytest.mark.parametrize("by", ["query", "qualified name"])
async def test_names_in_request_bodies_are_found_in_the_requested_namespace(
    world: Any, admin: Client, route: Route, by: str
) -> None:
    shop = [await Alike(world, namespace).make() for namespace in BOTH][-1]
    body = {**shop.body(route), **({"replicas": 3} if route.path == "/scale" else {})}
    if by == "qualified name":
        body |= {name: f"shop/{body[name]}" for name in ("name", "app_name") if name in body}
    default, before = list_rows(world, "default"), list_rows(world, "shop")
    status, answer = await admin.send("POST", route.path + ("?namespace=shop" if by == "query" else ""), body)
    assert status < 300, answer
    assert "shop/" not in str(answer)
    assert list_rows(world, "default") == default
    assert list_rows(world, "shop") != before


@pytest.mark.parametrize("path", ["/deploy", "/jobs", "/services", "/volumes/create"])
async def test_a_new_row_is_created_in_the_requested_namespace(world: Any, admin: Client, path: str) -> None:
    image = {} if path in ("/services", "/volumes/create") else {"image": "x"}
    requests = [
        ("", {"name": "web"}, "default"),
        ("?namespace=a", {"name": "web"}, "a"),
        ("", {"name": "web", "namespace": "b"}, "b"),
        ("", {"name": "c/web"}, "c"),
        ("?namespace=a", {"name": "web", "namespace": "d"}, "d"),
        ("?namespace=a", {"name": "e/web"}, "e"),
    ]
    table = {"/deploy": "apps", "/jobs": "jobs", "/services": "services", "/volumes/create": "volumes"}[path]
    for query, body, namespace in requests:
        status, answer = await admin.send("POST", path + query, {**body, **image})
        assert status == 201, answer
        assert "/" not in str(answer)
        assert any(key.endswith("web") and table == row_table for row_table, key in list_rows(world, namespace))
        assert (await admin.send("POST", path + query, {**body, **image}))[0] == 409
    status, error = await admin.send("POST", path, {"name": "a/new", "namespace": "b", **image})
    assert (status, error["message"]) == (400, "namespace: expected 'a', as in the name, got 'b'")


async def test_an_unqualified_name_means_default_or_the_only_match_and_is_otherwise_refused(
    world: Any, admin: Client
) -> None:
    await world.deploy("web", namespace="shop")
    assert (await admin.get("/apps/web"))["namespace"] == "shop"
    await world.deploy("web", namespace="dev")
    status, error = await admin.send("GET", "/apps/web")
    assert status == 400
    assert error["message"].startswith("'web' is in several namespaces: dev/web, shop/web; say which one you mean")
    assert (await admin.get("/apps/web?namespace=dev"))["namespace"] == "dev"
    await world.deploy("web")
    assert (await admin.get("/apps/web"))["namespace"] == "default"
    assert (await admin.send("GET", "/apps/web?namespace=No%20Name"))[0] == 400


async def test_a_client_limited_to_one_namespace_uses_it_by_default(world: Any, admin: Client) -> None:
    client = await scoped(world, ("*", "*", "namespace/shop"))
    await world.deploy("web")
    assert (await client.send("POST", "/deploy", {"name": "web", "image": "mine"}))[0] == 201
    app = await client.get("/apps/web")
    assert (app["name"], app["namespace"], app["image"]) == ("web", "shop", "mine")
    assert (await client.send("POST", "/scale", {"name": "web", "replicas": 3}))[0] == 200
    assert (await client.send("DELETE", "/apps/web"))[0] == 200
    assert (await admin.get("/apps/web"))["image"] == "nginx:latest"


async def test_an_unqualified_name_does_not_skip_a_visible_but_forbidden_object(world: Any) -> None:
    """A client that can read apps in default, but can delete only in shop, must not delete shop/web by `delete web`."""
    client = await scoped(world, ("read", "apps", "*"), ("delete", "apps", "namespace/shop"))
    await world.deploy("web")
    await world.deploy("web", namespace="shop")
    status, error = await client.send("DELETE", "/apps/web")
    assert (status, "in namespace/default" in error["message"]) == (403, True)
    assert (await client.send("DELETE", "/apps/web?namespace=shop"))[0] == 200


async def test_an_update_cannot_move_a_row_to_another_namespace(world: Any, admin: Client) -> None:
    await world.deploy("web", namespace="shop")
    status, error = await admin.send("PUT", "/apps/web?namespace=shop", {"name": "web", "image": "x", "namespace": "a"})
    assert (status, error["message"].partition(";")[0]) == (409, "namespace: 'shop/web' is in 'shop'")
    assert (await admin.send("PUT", "/apps/web?namespace=shop", {"name": "web", "image": "new"}))[0] == 200


async def test_ids_are_found_only_in_the_requested_namespace(world: Any, admin: Client) -> None:
    (container, _) = await world.deploy("web", namespace="shop")
    assert (await admin.get(f"/containers/{container}?namespace=shop"))["app"] == "web"
    status, error = await admin.send("GET", f"/containers/{container}?namespace=default")
    assert (status, error["message"]) == (404, f"there is no container {container!r} in namespace 'default'")


async def test_each_operation_of_a_batch_has_its_own_namespace(world: Any, admin: Client) -> None:
    await world.deploy("web")
    await world.deploy("web", namespace="shop")
    operations = [
        {"method": "POST", "path": "/scale?namespace=shop", "body": {"name": "web", "replicas": 5}},
        {"method": "DELETE", "path": "/apps/web"},
    ]
    assert (await admin.send("POST", "/batch", {"operations": operations, "atomic": True}))[0] == 200
    assert {key: app.spec.replicas for key, app in world.fsm.state.apps.items()} == {"shop/web": 5}


async def test_an_atomic_batch_can_name_rows_that_it_creates(world: Any, admin: Client) -> None:
    async def batch(*operations: tuple[str, str, Any]) -> tuple[int, Any]:
        parts = [{"method": method, "path": path, "body": body} for method, path, body in operations]
        return await admin.send("POST", "/batch", {"operations": parts, "atomic": True})

    def replicas() -> dict[str, int]:
        return {key: app.spec.replicas for key, app in world.fsm.state.apps.items()}

    deploy, scale = {"name": "web", "image": "x", "namespace": "shop"}, {"name": "web", "replicas": 3}
    status, answer = await batch(
        ("POST", "/deploy", deploy),
        ("POST", "/scale", scale),
        ("POST", "/volumes/create?namespace=shop", {"name": "data"}),
        ("DELETE", "/volumes/data", None),
    )
    assert (status, replicas()) == (200, {"shop/web": 3}), answer
    assert not world.fsm.state.volumes

    status, error = await batch(
        ("POST", "/deploy?namespace=dev", {"name": "web", "image": "x"}), ("POST", "/scale", scale)
    )
    assert (status, "operation 1: 'web' is in several namespaces" in error["message"]) == (400, True), error
    assert (await admin.send("POST", "/deploy", {"name": "web", "image": "x"}))[0] == 201
    status, error = await batch(("DELETE", "/apps/web", None), ("DELETE", "/apps/web", None))
    assert (status, error["message"].startswith("operation 1: ")) == (404, True), error
    assert replicas() == {"web": 1, "shop/web": 3}


async def test_an_idempotency_key_is_bound_to_the_namespace(world: Any, admin: Client) -> None:
    """Reusing the key with another namespace is a conflict, because it is a different request."""
    body, key = {"name": "web", "image": "x"}, {"Idempotency-Key": "k"}
    assert (await admin.request("POST", "/deploy?namespace=a", body, **key))[0] == 201
    assert (await admin.request("POST", "/deploy?namespace=a", body, **key))[0] == 201
    assert (await admin.request("POST", "/deploy?namespace=b", body, **key))[0] == 409


async def test_events_can_be_limited_to_one_namespace(world: Any, admin: Client) -> None:
    for namespace in BOTH:
        await world.deploy("web", namespace=namespace)
    events = (await admin.get("/events?namespace=shop&types=service_updated"))["events"]
    assert [event["data"]["name"] for event in events] == ["shop/web"] * len(events) != []


async def test_filters_by_name_find_the_row_that_a_path_would(world: Any, admin: Client) -> None:
    for namespace in BOTH:
        await Alike(world, namespace).make()

    async def namespaces(path: str) -> list[str]:
        answer = await admin.get(path)
        return [item["namespace"] for item in next(rows for rows in answer.values() if isinstance(rows, list))]

    for path in ("/containers?app=db", "/deployments?app_name=db", "/backup-schedules?volume=db"):
        assert set(await namespaces(path)) == {"default"}, path
        for place in ("shop", "default"):
            assert set(await namespaces(f"{path}&namespace={place}")) == {place}, path
            assert set(await namespaces(path.replace("=db", f"={place}/db"))) == {place}, path
        assert await namespaces(path.replace("=db", "=shop/db&namespace=default")) == []
    assert sorted(await namespaces("/apps?name=db")) == ["default", "shop"]
    assert await namespaces("/apps?name=shop/db") == ["shop"]


async def test_a_filter_by_name_is_refused_if_ambiguous_and_still_works_after_a_deletion(
    world: Any, admin: Client
) -> None:
    for namespace in ("shop", "dev"):
        await world.deploy("web", namespace=namespace)
    for path in ("/containers?app=web", "/events?resources=app/web", "/events?resources=web"):
        status, error = await admin.send("GET", path)
        assert (status, "dev/web, shop/web" in error["message"]) == (400, True), path
    client = await scoped(world, ("*", "*", "namespace/shop"))
    assert {item["namespace"] for item in (await client.get("/containers?app=web"))["containers"]} == {"shop"}
    for namespace in ("shop", "dev"):
        assert (await admin.send("DELETE", f"/apps/web?namespace={namespace}"))[0] == 200
    assert {item["namespace"] for item in (await admin.get("/containers?app=web"))["containers"]} <= {"shop", "dev"}
    assert len((await admin.get("/events?resources=app/web&types=service_updated"))["events"]) >= 2


async def test_events_can_be_filtered_by_resource_name(world: Any, admin: Client) -> None:
    for namespace in BOTH:
        await world.deploy("web", namespace=namespace)

    async def apps(query: str) -> set[str]:
        events = (await admin.get(f"/events?types=container_created&{query}"))["events"]
        return {event["data"]["app"] for event in events}

    for resource in ("app/web", "app:web", "apps/web", "web", "default/web", "app/default/web"):
        assert await apps(f"resources={resource}") == {"web"}, resource
    for resource in ("app/shop/web", "app:shop/web", "apps/shop/web", "shop/web"):
        assert await apps(f"resources={resource}") == {"shop/web"}, resource
    assert await apps("resources=app/web&namespace=shop") == {"shop/web"}
    assert await apps("resources=apps") == {"web", "shop/web"}


async def test_graphql_finds_rows_by_plain_or_qualified_name(world: Any, admin: Client) -> None:
    for namespace in BOTH:
        await Alike(world, namespace).make()
    query = """{ app(id: "db") { namespace } other: app(id: "shop/db") { name namespace service { name namespace } }
        containers(app: "shop/db") { namespace }
        volume(id: "shop/db") { namespace backup_schedules { name namespace } }
        job(id: "shop/nightly") { name runs { job_name } } }"""
    answer = await (
        await world.app.test_client().post("/api/graphql", json={"query": query}, headers=admin.headers)
    ).json
    assert answer["data"] == {
        "app": {"namespace": "default"},
        "other": {"name": "db", "namespace": "shop", "service": {"name": "shop-web", "namespace": "shop"}},
        "containers": [{"namespace": "shop"}] * 2,
        "volume": {"namespace": "shop", "backup_schedules": [{"name": "db", "namespace": "shop"}]},
        "job": {"name": "nightly", "runs": [{"job_name": "nightly"}]},
    }
