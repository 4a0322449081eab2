"""Tests the image routes, which query every node and list those that do not respond."""

from typing import Any


async def test_images_of_all_nodes_are_listed(world: Any, admin: Any) -> None:
    await world.add_node("node-2")
    listed = await admin.get("/images")
    assert [(each["names"], each["node_id"]) for each in listed["images"]] == [
        (["db:1"], "node-1"),
        (["db:1"], "node-2"),
        (["web:1"], "node-1"),
        (["web:1"], "node-2"),
    ]
    assert (await admin.get("/images?containers=0&node=node-2"))["total"] == 1
    world.images.silent = {"node-2"}
    assert (await admin.get("/images"))["images"][0]["unanswered"] == ["node-2"]
    assert (await admin.get("/images/pulls"))["pulls"][0]["unanswered"] == ["node-2"]
    status, error = await admin.send("GET", "/images?node=node-2")
    assert status == 503
    assert "node-2 does not respond" in error["message"]
    status, error = await admin.send("GET", "/images?node=x")
    assert (status, error["message"]) == (400, "node: there is no node 'x'")


async def test_images_are_pulled_and_pruned(world: Any, admin: Any, make_client: Any) -> None:
    await world.add_node("node-2")
    _, done = await admin.send("POST", "/images/pull", {"image": "web:1", "namespace": "shop"})
    assert [each["node_id"] for each in done["pulled"]] == ["node-1", "node-2"]
    assert sorted(world.images.asked) == [("pull", "node-1", "web:1", "shop"), ("pull", "node-2", "web:1", "shop")]
    world.images.silent = {"node-2"}
    _, done = await admin.send("POST", "/images/prune", {"all": True, "dry_run": True})
    assert (done["freed"], done["removed"][0]["names"]) == (900, ["db:1"])
    assert done["problems"] == [{"node_id": "node-2", "message": "node node-2 does not respond: timeout"}]
    assert done["message"] == "1 image would be removed from node-1; failed on node-2"
    vera = make_client(world, await world.login("vera"))
    assert (await vera.get("/images"))["total"] == 2
    assert (await vera.send("POST", "/images/prune", {}))[0] == 403


async def test_registry_credentials_are_checked(admin: Any) -> None:
    login = {"host": "ghcr.io", "username": "ann", "password": "right"}
    assert (await admin.send("POST", "/images/check-login", login))[0] == 200
    status, error = await admin.send("POST", "/images/check-login", {**login, "password": "s3cret"})
    assert (status, error["message"]) == (400, "registry ghcr.io rejects the credentials: unauthorized")


async def test_images_can_be_queried_in_graphql(world: Any, admin: Any) -> None:
    await world.add_node("node-2")
    query = '{ images(node: "node-2") { node_id names size } all: images { id } }'
    _, body, _ = await admin.request("POST", "/graphql", {"query": query})
    assert body["data"]["images"] == [{"node_id": "node-2", "names": [f"{n}:1"], "size": 1000} for n in ("db", "web")]
    assert len(body["data"]["all"]) == 4
    world.images.silent = {"node-2"}
    _, body, _ = await admin.request("POST", "/graphql", {"query": query})
    assert "node-2 does not respond" in body["errors"][0]["message"]
