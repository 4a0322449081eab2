"""Tests host names and ID prefixes in place of node IDs."""

import pytest
from msgspec.structs import replace

from consensus import commands

WEB, WEB_10, BACKUP = "web1-3fa9c1", "web10-77aa00", "web1-backup-000001"


@pytest.fixture
async def hosts(world):
    facts = world.fsm.state.nodes["node-1"].facts
    for number, node_id in enumerate((WEB, WEB_10, BACKUP, "db20")):
        facts = replace(facts, address=f"10.0.1.{number + 1}")
        await world.propose(commands.AddNode(node_id=node_id, facts=facts))
        await world.propose(commands.StartNode(node_id=node_id, boot_id="b1", facts=facts))


async def test_a_host_name_or_unique_prefix_names_a_node(hosts, admin):
    for reference, node_id in {
        "web1": WEB,
        "WEB1.example.com": WEB,
        "web1-3": WEB,
        "web10-7": WEB_10,
        "d": "db20",
    }.items():
        assert (await admin.get(f"/nodes/{reference}"))["id"] == node_id
    assert (await admin.send("GET", "/nodes/db2"))[0] == 404
    status, error = await admin.send("GET", "/nodes/web")
    assert status == 400
    assert WEB_10 in error["message"]


async def test_bodies_and_filters_take_host_names(hosts, admin):
    assert (await admin.send("POST", "/volumes/create", {"name": "data", "node": "web1"}))[0] == 201
    assert [row["node_id"] for row in (await admin.get("/volumes?node_id=web1"))["volumes"]] == [WEB]


async def test_every_node_parameter_is_resolved(hosts, admin):
    paths = (await admin.request("GET", "/openapi.json"))[1]["paths"]
    requests = [
        (method.upper(), path.replace("{node_id}", "web") if each["in"] == "path" else f"{path}?{each['name']}=web")
        for path, operations in paths.items()
        for method, operation in operations.items()
        for each in operation.get("parameters", ())
        if each.get("name", "").endswith(("node", "node_id")) and "." not in each["name"]
    ]
    assert len(requests) > 15
    for method, path in requests:
        status, error = await admin.send(method, path.removeprefix("/api"))
        assert (status, WEB_10 in str(error)) == (400, True), (method, path)


async def test_repeating_a_removal_does_not_remove_another_node(hosts, world, admin):
    assert (await admin.get("/nodes/web1"))["id"] == WEB
    await world.propose(commands.RemoveNode(node_id=WEB))
    assert (await admin.send("DELETE", "/nodes/web1?force=true"))[0] == 404
