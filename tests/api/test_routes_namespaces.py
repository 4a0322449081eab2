"""Tests the list of namespaces."""

from typing import Any

from tests.api.conftest import Client
from tests.api.test_names import Alike
from tests.api.test_scopes import scoped

PATHS = {"secrets": "/security/secrets", "config_files": "/config-files"}
EMPTY = {"apps": 0, "jobs": 0, "services": 0, "volumes": 0, "secrets": 0, "config_files": 0}


async def names(client: Client, query: str = "") -> list[str]:
    return [item["name"] for item in (await client.get(f"/namespaces{query}"))["namespaces"]]


async def test_namespaces_are_listed_with_their_object_counts(world: Any, admin: Client) -> None:
    assert (await admin.get("/namespaces"))["namespaces"] == [{"name": "default", **EMPTY}]
    await Alike(world, "shop").make()
    await world.deploy("web", namespace="dev")
    answer = await admin.get("/namespaces")
    assert [item["name"] for item in answer["namespaces"]] == ["default", "dev", "shop"]
    shop = answer["namespaces"][2]
    for table in EMPTY:
        assert shop[table] == (await admin.get(f"{PATHS.get(table, f'/{table}')}?namespace=shop"))["total"] > 0
    assert answer["total"] == 3


async def test_a_namespace_disappears_with_its_last_object(world: Any, admin: Client) -> None:
    assert (await admin.send("POST", "/volumes/create", {"name": "shop/data"}))[0] == 201
    assert await names(admin) == ["default", "shop"]
    assert (await admin.send("POST", "/volumes/delete", {"name": "shop/data"}))[0] == 200
    assert await names(admin) == ["default"]


async def test_namespaces_are_paginated_filtered_and_sorted(world: Any, admin: Client) -> None:
    for namespace in ("a", "b"):
        await world.deploy("web", namespace=namespace)
    assert await names(admin, "?limit=1&offset=1") == ["b"]
    assert await names(admin, "?order=desc") == ["default", "b", "a"]
    assert await names(admin, "?apps=1&sort=name&order=desc") == ["b", "a"]
    assert await names(admin, "?name=a") == ["a"]
    assert (await admin.send("GET", "/namespaces?colour=red"))[0] == 400


async def test_users_see_only_the_namespaces_in_which_they_have_permissions(world: Any) -> None:
    for namespace in ("default", "dev", "shop"):
        await Alike(world, namespace).make()
    assert await names(await scoped(world, ("*", "*", "namespace/shop"))) == ["shop"]
    assert await names(await scoped(world, ("read", "nodes", "*"), name="nils")) == []
    reader = await scoped(world, ("read", "volumes", "namespace/dev"), name="rita")
    assert (await reader.get("/namespaces"))["namespaces"] == [{"name": "dev", **EMPTY, "volumes": 1}]


async def test_graphql_has_the_same_namespaces(world: Any, admin: Client) -> None:
    await world.deploy("web", namespace="shop")
    client = await scoped(world, ("*", "*", "namespace/shop"))
    query = '{ namespaces { name apps } namespace(id: "default") { name } }'
    for reader, expected in (
        (
            admin,
            {
                "namespaces": [{"name": "default", "apps": 0}, {"name": "shop", "apps": 1}],
                "namespace": {"name": "default"},
            },
        ),
        (client, {"namespaces": [{"name": "shop", "apps": 1}], "namespace": None}),
    ):
        assert (await reader.request("POST", "/graphql", {"query": query}))[1]["data"] == expected
