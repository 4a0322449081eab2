"""Tests stack settings with templates, previews and older clusters, and that a new domain restarts no container."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus import commands
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import STACK_LABEL, Port
from consensus.model.deployment import Change
from consensus.model.http_route import HttpRoute
from tests.api.permissions.team import Team, install
from tests.api.test_previews import PROJECT, Shop, make_github_event
from tests.consensus.making import Feed, spec
from tests.hivemind.orchestrator.test_reconcilers import serve_all

SETTINGS = "/stacks/shop/settings"


@pytest.mark.slow
async def test_a_template_value_and_a_stack_variable_overwrite_each_other(world: Any, admin: Any) -> None:
    team = await Team().start(world)

    async def read_title() -> tuple[str, str]:
        rows = (await admin.get(SETTINGS))["variables"]
        (row,) = (each for each in rows if (each["service"], each["name"]) == (None, "TITLE"))
        assert world.fsm.state.apps["shop/panel"].spec.env["TITLE"] == row["value"]
        assert all(each["value"] is None for each in rows if each["name"].startswith("PASS"))
        return row["value"], row["source"]

    await team.send(admin, install(TITLE="first"))
    assert await read_title() == ("first", "template")
    route = {"domain": "panel.example.com", "port": 80}
    change = {"variables": {"TITLE": "second"}, "services": {"panel": {"routes": [route]}}}
    await team.send(admin, ("PATCH", SETTINGS, change), install())
    assert await read_title() == ("second", "setting")
    await team.send(admin, install(TITLE="third"))
    assert await read_title() == ("third", "template")
    assert world.fsm.state.apps["shop/panel"].spec.domains == {"panel.example.com"}


async def test_a_preview_gets_added_services_but_no_variable_or_domain_of_production(world: Any, admin: Any) -> None:
    shop = await Shop(world, admin).open()
    await shop.must("PUT", "/stacks/shop", {"compose": PROJECT})
    cache = {
        "name": "cache",
        "image": "redis",
        "env": {"PASSWORD": "real"},
        "volumes": [{"name": "rows", "mount_path": "/data"}],
    }
    web = {
        "variables": {"PLAIN": "real", "TOKEN": {"value": "real", "secret": True}},
        "routes": [{"domain": "shop.example.com", "allow_from": ["10.0.0.0/8"]}],
    }
    services = {"web": web, "cache": {"spec": cache}}
    await shop.must("PATCH", SETTINGS, {"variables": web["variables"], "services": services})
    await shop.send(make_github_event())
    assert all(name.startswith("HIVEMIND_") for name in (await admin.get("/stacks/shop-pr-7/variables"))["variables"])
    await shop.must("PUT", "/stacks/shop-pr-7", {"compose": PROJECT})
    web, cache = (shop.state.apps[f"shop-pr-7/{name}"].spec for name in ("web", "cache"))
    assert (web.env, web.secrets, cache.env, "shop-pr-7/rows" in shop.state.volumes) == ({}, [], {}, True)
    assert [(each.domain, each.allow_from) for each in web.routes] == [
        ("shop-pr-7.preview.example.com", ("10.0.0.0/8",))
    ]
    status, error = await admin.send("PATCH", "/stacks/shop-pr-7/settings", {"variables": {"A": "b"}})
    assert (status, "is a preview" in error["message"]) == (409, True)


async def test_a_preview_gets_fields_and_workers_without_secrets(world: Any, admin: Any) -> None:
    shop = await Shop(world, admin).open()
    await shop.must("PUT", "/stacks/shop", {"compose": PROJECT})
    secrets = [{"name": "production", "env": "REAL"}]
    side = {"name": "side", "image": "side", "env": {"KEY": "real"}, "secrets": secrets}
    web = {"patch": {"user": "7", "secrets": secrets, "sidecars": [side], "env": {"KEY": "real"}}}
    report = {"extends": "web", "patch": {"schedule": "@daily", "env": {"OWN": "real"}}}
    await shop.must("PATCH", SETTINGS, {"services": {"web": web, "report": report}})
    await shop.send(make_github_event())
    await shop.must("PUT", "/stacks/shop-pr-7", {"compose": PROJECT})
    app, job = shop.state.apps["shop-pr-7/web"].spec, shop.state.jobs["shop-pr-7/report"].spec
    assert (app.user, job.user, job.image) == ("7", "7", app.image)
    assert [(each.env, each.secrets) for each in (app, job, *app.sidecars)] == [({}, [])] * 3


@pytest.mark.parametrize("level", [7])
async def test_older_nodes_get_only_the_settings_that_they_know(world: Any, admin: Any) -> None:
    assert (await admin.send("PUT", "/stacks/shop", {"compose": {"services": {"web": {"image": "web:1"}}}}))[0] == 200
    for services in ({"web": {"patch": {"user": "7"}}}, {"worker": {"extends": "web"}}):
        status, error = await admin.send("PATCH", SETTINGS, {"services": services})
        assert (status, "needs feature level 8" in error["message"]) == (409, True)
    assert (await admin.send("PATCH", SETTINGS, {"build": {"ignore_env_file": True}}))[0] == 409
    assert (await admin.send("PATCH", SETTINGS, {"services": {"web": {"patch": {"env": {"A": "b"}}}}}))[0] == 200
    assert (await admin.get(SETTINGS))["variables"][-1]["source"] == "setting"


async def test_a_preview_gets_an_empty_database_with_a_password_of_its_own(world: Any, admin: Any) -> None:
    shop = await Shop(world, admin).open()
    await shop.must("PUT", "/stacks/shop", {"compose": PROJECT})
    await shop.must(
        "PATCH", SETTINGS, {"services": {"store": {"database": {"engine": "mariadb", "services": ["web"]}}}}
    )
    await shop.send(make_github_event())
    for _ in range(2):
        await shop.must("PUT", "/stacks/shop-pr-7", {"compose": PROJECT})
    web, store = (shop.state.apps[f"shop-pr-7/{name}"].spec for name in ("web", "store"))
    assert web.env["DATABASE_URL"].endswith("@store:3306/app")
    assert [each.name for each in (web.secrets[-1], *store.secrets)] == ["shop-pr-7/store.password"] * 2
    assert (store.volumes[0].name, shop.state.secrets["shop-pr-7/store.password"].version) == (
        "shop-pr-7/store-data",
        1,
    )


async def test_a_deploy_keeps_the_image_that_an_added_database_runs(world: Any, admin: Any) -> None:
    """Its data may have been converted for it."""
    project = {"compose": {"services": {"web": {"image": "web:1"}}}}
    assert (await admin.send("PATCH", SETTINGS, {"services": {"db": {"database": {"engine": "postgres"}}}}))[0] == 200
    changed = replace(world.fsm.state.apps["shop/db"].spec, image="postgres:18")
    await world.propose(commands.DeleteApp("shop/db"))
    await world.propose(commands.DeployApp(changed))
    assert (await admin.send("PUT", "/stacks/shop", project))[0] == 200
    assert (await admin.get(SETTINGS))["services"][0]["spec"]["image"] == "postgres:18"
    assert not world.fsm.state.deployments


async def test_a_change_waits_for_a_deploy_that_still_has_to_delete_services(world: Any, admin: Any) -> None:
    for name in ("web", "front"):
        body = {"compose": {"services": {name: {"image": "web:1"}}}, "prune": True, "atomic": True}
        assert (await admin.send("PUT", "/stacks/shop", body))[0] == 200
    status, error = await admin.send("PATCH", SETTINGS, {"variables": {"A": "b"}})
    assert (status, "deploy 2 of stack 'shop' is in progress" in error["message"]) == (409, True)


@pytest.mark.parametrize(
    ("engine", "level", "stays"), [("docker", LEVEL, True), ("process", LEVEL, False), ("docker", 6, False)]
)
def test_the_port_of_a_new_domain_needs_no_new_container(engine: str, level: int, stays: bool) -> None:
    feed = Feed(level=level)
    feed.add_nodes(1, engine=engine)
    before = spec("web", 1, command=["serve"], labels={STACK_LABEL: "default"})
    feed.accepted(commands.DeployApp(before))
    serve_all(feed)
    assert [task.node_id for task in feed.tasks()] == ["n1"]
    after = replace(before, ports=[*before.ports, Port(8000)], routes=[HttpRoute(domain="a.example", port=8000)])
    feed.accepted(commands.CreateDeployment("web", Change(spec=after), execute=True))
    assert [each.in_place for each in feed.state.deployments.values()] == [stays]
