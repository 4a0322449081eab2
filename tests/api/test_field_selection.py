"""Tests the `fields` parameter on single objects, and the work that it saves in the stack list."""

import pytest

from api.catalog import all_routes
from api.views import stack
from tests.api.seeding import Seeded


@pytest.mark.slow
async def test_every_object_route_selects_fields(admin, world):
    seeded, checked = await Seeded(world, "ours").make(), set()
    for route in (each for each in all_routes() if each.supports_field_selection):
        path = seeded.path(route)
        status, whole = await admin.send("GET", path)
        if status == 200 and whole:
            query, name = f"{path}{'&' if '?' in path else '?'}fields=", next(iter(whole))
            assert (await admin.get(query + name)).keys() == {name}, route.name
            status, error = await admin.send("GET", query + "colour")
            assert (status, "'fields': unknown field 'colour'" in error["message"]) == (400, True), route.name
            checked.add(route.path.split("/")[1])
    assert checked >= {"apps", "containers", "volumes", "deployments", "services"}


async def test_the_list_of_stacks_computes_only_what_is_used_and_once_per_state(admin, monkeypatch):
    for name in ("a", "b"):
        await admin.send("POST", "/deploy", {"name": f"{name}/web", "image": "x", "labels": {stack.LABEL: name}})
    summarised, summarise = [], stack.summarise_stack
    monkeypatch.setattr(stack, "summarise_stack", lambda *args: summarised.append(args[1].name) or summarise(*args))
    assert (await admin.get("/stacks?fields=name&apps=1&sort=updated_at"))["stacks"] == [{"name": "a"}, {"name": "b"}]
    assert summarised == []
    whole = (await admin.get("/stacks"))["stacks"]
    for name in stack.StackItem.__struct_fields__:
        assert (await admin.get(f"/stacks?fields={name}"))["stacks"] == [{name: each[name]} for each in whole]
    assert summarised == ["a", "b"]
    await admin.send("POST", "/stacks/a/stop")
    assert (await admin.get("/stacks"))["stacks"][0]["summary"] != whole[0]["summary"]
