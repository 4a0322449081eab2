"""Tests that a repeated deletion by unqualified name does not hit a same-named object in another namespace."""

from typing import Any

import pytest

from api.catalog import all_routes
from api.resources.destructive_routes import ADDITIVE_ROUTES, is_destructive
from api.resources.route import Route
from consensus.log.feature_levels import NAME_CHANGES
from consensus.model.name_change import EXPIRY_BUCKET_S, PROTECTION_S
from consensus.queries.namespace_authorization import NAMED_TABLES
from tests.api.conftest import Client
from tests.api.test_names import IN_BODY, NAMED, Alike, list_rows, send_request
from tests.api.test_scopes import scoped

TAKING_A_NAME = [
    *NAMED,
    *(route for route in IN_BODY if not route.reads),
    *(
        route
        for route in all_routes()
        if route.name in ("POST /backup-schedules", "PUT /containers/{container_id}/files")
    ),
]
DELETIONS = {
    "pipelines": "/cicd/pipelines/db",
    "jobs": "/jobs/nightly",
    "apps": "/apps/db",
    "services": "/services/db",
    "backup_schedules": "/backup-schedules/db",
    "secrets": "/security/secrets/db",
    "config_files": "/config-files/db",
    "certificates": "/certificates/db",
    "volumes": "/volumes/db?force=true",
}


async def deploy(client: Client, *namespaces: str) -> None:
    for namespace in namespaces:
        assert (await client.send("POST", "/deploy", {"name": f"{namespace}/web", "image": "x"}))[0] == 201


def test_the_lists_of_destructive_routes_are_complete() -> None:
    assert set(DELETIONS) == NAMED_TABLES
    assert {route.name for route in TAKING_A_NAME if not route.reads} >= ADDITIVE_ROUTES
    assert all(is_destructive(route) for route in all_routes() if route.method in ("DELETE", "PUT", "PATCH"))


@pytest.mark.slow
@pytest.mark.parametrize("route", TAKING_A_NAME, ids=lambda route: route.name)
async def test_only_destructive_routes_refuse_a_same_named_object_in_another_namespace(
    world: Any, admin: Client, route: Route[Any]
) -> None:
    for namespace in ("default", "shop"):
        shop = Alike(world, namespace)
        shop.certificate = "db"
        await shop.make()
    for path in DELETIONS.values():
        status, answer = await admin.send("DELETE", path)
        assert (status, answer.get("namespace")) == (200, None), answer
    body = None if route.reads else {name: value for name, value in shop.body(route).items() if name != "namespace"}
    path, before = shop.path(route, container_id="db"), list_rows(world, "shop")
    status, text = await send_request(admin, route, path, body)
    is_refused = "add ?namespace=shop" in text
    assert is_refused is (is_destructive(route) or route.path == "/scale"), text
    if is_refused:
        assert status == 404
        assert list_rows(world, "shop") == before
        assert "was deleted" not in (await send_request(admin, route, path + "?namespace=shop", body))[1]
    elif route.reads:
        response = await admin._client.head("/api" + path, headers=admin.headers)
        assert response.status_code >= 300 or response.headers["X-Hivemind-Namespace"] == "shop"
    elif status < 300:
        assert '"namespace":"shop"' in text


@pytest.mark.slow
@pytest.mark.parametrize(
    "route",
    [each for each in NAMED if each.method == "DELETE" and each.path.count("/{") == 1 and each.path.endswith("}")],
    ids=lambda route: route.name,
)
async def test_a_deletion_outside_default_names_the_namespace(world: Any, admin: Client, route: Route[Any]) -> None:
    shop = await Alike(world, "shop").make()
    status, answer, headers = await admin.request(
        "DELETE", shop.path(route) + "?force=true" * route.path.startswith("/volumes")
    )
    assert status == 200, answer
    assert answer["data"]["namespace"] == headers["X-Hivemind-Namespace"] == "shop"


async def test_the_command_in_the_error_deletes_the_same_named_object(world: Any, admin: Client) -> None:
    await deploy(admin, "default", "shop")
    assert (await admin.send("DELETE", "/apps/web"))[0] == 200
    status, error = await admin.send("DELETE", "/apps/web")
    assert (status, error["message"]) == (
        404,
        "the app 'web' in namespace 'default' was deleted; for the one in 'shop', add ?namespace=shop, or `-n shop` in"
        " the CLI",
    )
    status, answer = await admin.send("POST", "/scale", {"name": "web", "replicas": 2})
    assert (status, answer["namespace"]) == (200, "shop")
    assert (await admin.send("DELETE", "/apps/web?namespace=shop"))[0] == 200
    assert not world.fsm.state.apps


@pytest.mark.parametrize("is_atomic", [False, True])
async def test_a_repeated_batch_is_refused(world: Any, admin: Client, is_atomic: bool) -> None:
    await deploy(admin, "default", "shop")
    batch = {"operations": [{"method": "DELETE", "path": "/apps/web"}], "atomic": is_atomic}
    await admin.send("POST", "/batch", batch)
    assert "add ?namespace=shop" in str(await admin.send("POST", "/batch", batch))
    assert list(world.fsm.state.apps) == ["shop/web"]


async def test_an_object_created_after_the_deletion_is_found(world: Any, admin: Client) -> None:
    """The clock stands still, so only log positions can order these events."""
    await deploy(admin, "default", "shop")
    for path in ("/apps/web", "/apps/web?namespace=shop"):
        assert (await admin.send("DELETE", path))[0] == 200
    for namespace in ("shop", "blog", "default"):
        await deploy(admin, namespace)
        assert (await admin.send("DELETE", "/apps/web"))[0] == 200


async def test_a_deletion_outside_default_protects_same_named_objects_except_in_default(
    world: Any, admin: Client
) -> None:
    await deploy(admin, "blog", "shop")
    assert (await admin.send("DELETE", "/apps/web?namespace=blog"))[0] == 200
    assert (await admin.send("DELETE", "/apps/web"))[0] == 404
    await deploy(admin, "blog", "default")
    assert (await admin.send("DELETE", "/apps/web?namespace=blog"))[0] == 200
    assert (await admin.send("DELETE", "/apps/web"))[0] == 200
    assert list(world.fsm.state.apps) == ["shop/web"]


async def test_a_deletion_that_the_client_could_not_see_does_not_count(world: Any, admin: Client) -> None:
    await deploy(admin, "default", "shop")
    assert (await admin.send("DELETE", "/apps/web"))[0] == 200
    member = await scoped(world, ("*", "*", "namespace/shop"))
    assert (await member.send("DELETE", "/apps/web"))[0] == 200


async def test_a_deletion_by_the_previous_owner_of_a_namespace_is_not_revealed(world: Any, admin: Client) -> None:
    await deploy(admin, "blog", "shop")
    assert (await admin.send("DELETE", "/apps/web?namespace=blog"))[0] == 200
    member = await scoped(world, ("*", "*", "namespace/shop"), ("*", "*", "namespace/blog"))
    assert (await member.send("DELETE", "/apps/web"))[0] == 404
    assert (await admin.send("POST", "/tenants", {"name": "sales"}))[0] == 201
    assert (await admin.send("POST", "/tenants/sales/namespaces", {"namespace": "blog"}))[0] == 200
    assert (await member.send("DELETE", "/apps/web"))[0] == 200


async def test_the_protection_and_its_record_expire(world: Any, admin: Client) -> None:
    await deploy(admin, "default", "shop")
    assert (await admin.send("DELETE", "/apps/web"))[0] == 200
    for seconds, status in ((PROTECTION_S - 1, 404), (2, 200)):
        world.clock.now_s += seconds
        admin = Client(world, await world.login())
        assert (await admin.send("POST", "/apps/web/stop"))[0] == status
    world.clock.now_s += EXPIRY_BUCKET_S
    assert (await Client(world, await world.login()).send("DELETE", "/apps/web"))[0] == 200
    assert not world.fsm.state.name_changes


@pytest.mark.parametrize("level", [NAME_CHANGES - 1])
async def test_nothing_is_recorded_while_older_nodes_may_exist(world: Any, admin: Client) -> None:
    await deploy(admin, "default", "shop")
    assert (await admin.send("DELETE", "/apps/web"))[0] == 200
    assert not world.fsm.state.name_changes
