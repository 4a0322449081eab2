"""Tests which objects are deleted with a stack, and which are kept."""

from typing import Any

import pytest

from consensus import commands as c
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.volume_copies import CopyName
from tests.api.test_routes_stacks import PROJECT, put_stack

ALL = "/stacks/shop?volumes=true&secrets=true"
MOUNT = {"type": "volume", "source": "media", "target": "/media"}


def list_remaining_objects(world: Any) -> set[str]:
    return {
        strip_namespace(key)
        for table in ("secrets", "config_files", "volumes")
        for key in getattr(world.fsm.state, table)
    }


async def send_successfully(admin: Any, method: str, path: str, body: Any = None) -> Any:
    status, response = await admin.send(method, path, body)
    assert status < 300, response
    return response


async def delete_for_warnings(admin: Any, path: str = ALL) -> str:
    return "\n".join((await send_successfully(admin, "DELETE", path)).get("warnings", ()))


async def test_secrets_and_config_files_are_deleted_only_on_request(admin: Any, world: Any) -> None:
    await put_stack(admin, PROJECT)
    assert await delete_for_warnings(admin, "/stacks/shop?volumes=true") == ""
    assert list_remaining_objects(world) == {"password", "settings"}
    # They are still the stack's, although this deploy does not create them.
    await put_stack(admin, PROJECT)
    await send_successfully(
        admin, "POST", "/security/secrets/create", {"name": "mine", "namespace": "shop", "value": "x"}
    )
    assert await delete_for_warnings(admin) == ""
    assert list_remaining_objects(world) == {"mine"}


async def test_a_secret_that_only_an_earlier_deploy_used_is_deleted_too(admin: Any, world: Any) -> None:
    await put_stack(admin, PROJECT)
    await put_stack(admin, {"services": {"web": {"image": "nginx:1"}}})
    await delete_for_warnings(admin)
    assert list_remaining_objects(world) == set()


async def test_a_secret_that_a_deploy_only_updated_stays(admin: Any, world: Any) -> None:
    await send_successfully(
        admin, "POST", "/security/secrets/create", {"name": "password", "namespace": "shop", "value": "x"}
    )
    await put_stack(admin, PROJECT)
    assert "kept secret password: external" in await delete_for_warnings(admin)
    assert list_remaining_objects(world) == {"password"}


async def test_objects_that_are_now_declared_external_are_kept(admin: Any, world: Any) -> None:
    await put_stack(admin, PROJECT)
    compose = PROJECT | {"secrets": {"password": {"external": True}}, "configs": {"settings": {"external": True}}}
    assert (await put_stack(admin, compose, source={"file": "services: {}"}))[0] == 200
    warnings = await delete_for_warnings(admin)
    assert "kept secret password: external" in warnings
    assert "kept config file settings: external" in warnings
    assert list_remaining_objects(world) == {"password", "settings"}


async def test_objects_that_another_app_uses_are_kept(admin: Any, world: Any) -> None:
    await put_stack(admin, PROJECT)
    await send_successfully(
        admin, "POST", "/deploy?namespace=shop", {"name": "x", "image": "x", "secrets": [{"name": "password"}]}
    )
    assert await delete_for_warnings(admin) == "kept secret password: used by x"
    assert list_remaining_objects(world) == {"password"}


async def test_data_on_an_unreachable_node_is_reported(admin: Any, world: Any) -> None:
    await put_stack(admin, PROJECT)
    await world.run(list(world.fsm.state.tasks))
    home = "node-1"
    copy = world.fsm.state.live_copies[f"shop/data@{home}"]
    await world.propose(c.ReportCopies(home, present=(CopyName("shop/data", copy.engine_name),)))
    await world.propose(c.SetNodeStatus(node_id=home, expected=NodeStatus.READY, status=NodeStatus.LOST))
    assert f"Node {home} is unreachable, and may have newer data of volume data." in await delete_for_warnings(admin)


async def test_secrets_stay_with_the_volumes(admin: Any, world: Any) -> None:
    await put_stack(admin, PROJECT)
    assert "kept secret password: volume data remains" in await delete_for_warnings(admin, "/stacks/shop?secrets=true")
    assert list_remaining_objects(world) == {"data", "password", "settings"}


async def test_secrets_stay_with_an_external_volume(admin: Any, world: Any) -> None:
    await send_successfully(admin, "POST", "/volumes/create", {"name": "media", "namespace": "shop"})
    services = PROJECT["services"] | {"files": {"image": "x", "volumes": [MOUNT]}}
    await put_stack(
        admin, PROJECT | {"services": services, "volumes": PROJECT["volumes"] | {"media": {"external": True}}}
    )
    warnings = await delete_for_warnings(admin)
    assert "kept volume media: external" in warnings
    assert "kept secret password: volume media remains" in warnings
    assert list_remaining_objects(world) == {"media", "password", "settings"}


@pytest.mark.parametrize("has_backup", [False, True])
async def test_secrets_stay_with_a_volume_backup(admin: Any, world: Any, has_backup: bool) -> None:
    await put_stack(admin, PROJECT)
    await world.run([task.id for task in world.fsm.state.list_app_tasks("shop/db")])
    target = {"type": "directory", "path": "/backups"}
    body = {"name": "nightly", "volume": "data", "schedule": "@daily", "target": target}
    await send_successfully(admin, "POST", "/backup-schedules?namespace=shop", body)
    if has_backup:
        await send_successfully(admin, "POST", "/backup-schedules/nightly/run?namespace=shop")
        await world.propose(c.EndBackup(name="shop/nightly", number=1, stored="one"))
    assert ("a backup of volume data remains" in await delete_for_warnings(admin)) is has_backup
    assert list_remaining_objects(world) == ({"password", "settings"} if has_backup else set())


async def test_objects_created_by_an_older_version_are_found_through_the_deploy_history(admin: Any, world: Any) -> None:
    await put_stack(admin, PROJECT)
    await send_successfully(admin, "PUT", "/security/secrets/password?namespace=shop", {"labels": {"other": "label"}})
    assert world.fsm.state.secrets["shop/password"].labels == {"other": "label"}
    await delete_for_warnings(admin)
    assert list_remaining_objects(world) == set()
