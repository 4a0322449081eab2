"""Tests that a member cannot run a command on a node through a service or a mounted file, in any request order."""

from typing import Any

import pytest

from tests.api.test_host_fields import APP, Shop, send_expecting_success, shop

__all__ = ["shop"]

CHECK = {"health_check": {"protocol": "command", "command": "id"}}
WAYS_INTO_A_SERVICE = [
    {"name": "early"},
    {"service": "early"},
    {"aliases": ["early"]},
    {"ports": [{"container_port": 80, "service": "early"}]},
]


async def assert_conflict(shop: Shop, method: str, path: str, body: Any) -> None:
    status, error = await shop.admin.send(method, path, body)
    assert (status, "service 'early' has a health check" in error.get("message", "")) == (409, True), error


@pytest.mark.parametrize("way", WAYS_INTO_A_SERVICE)
async def test_an_app_with_node_access_does_not_inherit_the_command_of_a_service(
    shop: Shop, way: dict[str, Any]
) -> None:
    await send_expecting_success(shop.sue, "POST", "/services", {"name": "early", "ports": [{"port": 80}], **CHECK})
    plain = {**APP, **way}
    app, path = {**plain, "privileged": True}, f"/apps/{plain['name']}?namespace=shop"
    await assert_conflict(shop, "POST", "/deploy", app)
    await send_expecting_success(shop.admin, "POST", "/deploy", plain)
    await assert_conflict(shop, "PUT", path, app)
    await send_expecting_success(shop.admin, "PUT", path, {**app, "labels": {"hivemind.delegated": "true"}})


async def test_an_app_with_node_access_keeps_the_command_that_an_admin_has_set(shop: Shop) -> None:
    app = {**APP, "privileged": True}
    await send_expecting_success(shop.admin, "POST", "/deploy", app)
    await send_expecting_success(shop.admin, "PUT", "/services/web?namespace=shop", CHECK)
    await send_expecting_success(shop.admin, "PUT", "/apps/web?namespace=shop", {**app, "image": "newer"})


async def test_an_app_for_the_process_engine_does_not_inherit_the_command_of_a_service(shop: Shop) -> None:
    await shop.add_process_node("node-2")
    await send_expecting_success(shop.sue, "POST", "/services", {"name": "early", "ports": [{"port": 80}], **CHECK})
    app = {**APP, "command": ["id"], "service": "early"}
    await assert_conflict(shop, "POST", "/deploy", app)
    await send_expecting_success(shop.sue, "POST", "/deploy", app)
    # No user is limited to this namespace.
    await send_expecting_success(
        shop.admin, "POST", "/services", {"name": "ops/early", "ports": [{"port": 80}], **CHECK}
    )
    await send_expecting_success(shop.admin, "POST", "/deploy", {**app, "namespace": "ops"})


@pytest.mark.parametrize("author", ["admin", "sue"])
async def test_a_member_cannot_change_a_stopped_app_that_may_start_on_the_process_engine(
    shop: Shop, author: str
) -> None:
    """The member's own apps stay off that engine, so their files and checks may change."""
    await shop.add_process_node("node-2")
    await send_expecting_success(shop.admin, "POST", "/config-files", {"name": "shop/go", "content": "a"})
    await send_expecting_success(shop.admin, "POST", "/security/secrets/create", {"name": "shop/key", "value": "a"})
    mounts = {"command": ["sh", "go"], "configs": [{"name": "go"}], "secrets": [{"name": "key"}]}
    await send_expecting_success(getattr(shop, author), "POST", "/deploy", {**APP, **mounts, "replicas": 0})
    changes = {"/config-files/go": {"content": "b"}, "/security/secrets/key": {"value": "b"}, "/services/web": CHECK}
    for path, body in changes.items():
        if author == "sue":
            await send_expecting_success(shop.sue, "PUT", path, body)
        else:
            await shop.refuses("hivemind.trusts=shop", "PUT", path, body)
    await send_expecting_success(shop.sue, "PUT", "/services/web", {"health_check": {"protocol": "tcp"}})
    await send_expecting_success(shop.admin, "PATCH", "/nodes/node-2/labels", {"labels": {"hivemind.trusts": "shop"}})
    for path, body in changes.items():
        await send_expecting_success(shop.sue, "PUT", path, body)
