"""Tests the routes for retained volume copies and missing data."""

from typing import Any

import pytest

from consensus import commands
from consensus.model.node import NodeStatus
from consensus.model.volume_copies import CopyName, CopySize, FoundCopy, copy_id
from tests.api.conftest import World
from tests.api.test_routes_volume_data import put_data
from tests.api.test_scopes import scoped


@pytest.fixture
async def world() -> World:
    made = World()
    await made.found()
    await made.add_node("node-2")
    return made


async def retain_copy(world: Any, namespace: str = "shop") -> str:
    name = f"old-{namespace}"
    found = FoundCopy(
        volume=f"{namespace}/v", namespace=namespace, engine_name=name, reason="unknown", size=CopySize(5, 1, 86400.0)
    )
    await world.propose(commands.ReportCopies("node-1", found=(found,)))
    world.volumes.held["node-1", name] = b"rows"
    return copy_id(name)


async def create_filled_volume(admin: Any, world: Any, node: str) -> CopyName:
    assert (await admin.send("POST", "/volumes/create", {"name": "shop/v", "node": node}))[0] == 201
    name = CopyName("shop/v", world.fsm.state.live_copies[f"shop/v@{node}"].engine_name)
    await world.propose(commands.ReportCopies(node, present=(name,)))
    return name


async def test_a_moved_volume_is_rolled_back_to_a_snapshot_on_its_former_node(admin: Any, world: Any) -> None:
    await create_filled_volume(admin, world, "node-1")
    world.volumes.held["node-1", "shop/v"] = b"monday"
    assert (await admin.send("POST", "/volumes/v/snapshots?namespace=shop", {"name": "monday"}))[0] == 201
    await world.propose(commands.BindVolume("shop/v", "node-1", "node-2", "moved"))
    world.volumes.held["node-1", "shop/v"] = world.volumes.held["node-2", "shop/v"] = b"changed"
    status, done = await admin.send("POST", "/volumes/v/rollback?namespace=shop", {"snapshot": "monday"})
    assert (status, done["node_id"], world.volumes.held["node-2", "shop/v"]) == (200, "node-2", b"monday")


async def test_a_retained_copy_is_listed_read_restored_and_deleted(admin: Any, world: Any) -> None:
    await create_filled_volume(admin, world, "node-2")
    key = await retain_copy(world)
    (item,) = (await admin.get("/kept-copies"))["kept_copies"]
    assert item == await admin.get(f"/kept-copies/{key}")
    assert (item["volume"], item["node_id"], item["bytes"], item["changed_at"][:10]) == ("v", "node-1", 5, "1970-01-02")
    answer = await world.app.test_client().get(f"/api/kept-copies/{key}/backup", headers=admin.headers)
    assert await answer.get_data() == b"zstdrows"

    status, done = await admin.send("POST", f"/kept-copies/{key}/restore", {})
    (previous,) = (await admin.get("/kept-copies"))["kept_copies"]
    assert (status, f"kept as copy {previous['id']} on node node-2" in done["message"]) == (200, True)
    assert (await admin.get("/volumes/v?namespace=shop"))["node_id"] == "node-1"
    assert (await admin.send("POST", f"/kept-copies/{previous['id']}/restore", {}))[0] == 409, "not yet reported"
    assert (await admin.send("DELETE", f"/kept-copies/{previous['id']}"))[0] == 200
    assert (await admin.send("DELETE", f"/kept-copies/{previous['id']}"))[0] == 404


async def test_a_retained_copy_is_restored_as_a_new_volume_if_the_original_is_in_use(admin: Any, world: Any) -> None:
    key = await retain_copy(world)
    await world.deploy(replicas=1, namespace="shop", volumes=[{"name": "v", "mount_path": "/data"}])
    status, error = await admin.send("POST", f"/kept-copies/{key}/restore", {})
    assert (status, "stop its apps first" in error["message"]) == (409, True)
    assert (await admin.send("POST", f"/kept-copies/{key}/restore", {"volume": "other/v"}))[0] == 400
    assert (await admin.send("POST", f"/kept-copies/{key}/restore", {"volume": "old"}))[0] == 200
    assert (await admin.get("/volumes/old?namespace=shop"))["status"] == "present"


async def test_a_user_of_one_namespace_sees_and_changes_only_its_retained_copies(world: Any) -> None:
    own, other = await retain_copy(world), await retain_copy(world, "other")
    nora = await scoped(world, ("*", "*", "namespace/shop"))
    assert [item["id"] for item in (await nora.get("/kept-copies"))["kept_copies"]] == [own]
    assert [alert["id"] for alert in (await nora.get("/alerts"))["alerts"]] == [f"copy-kept.{own}"]
    for method, rest in (("GET", ""), ("GET", "/backup"), ("POST", "/restore"), ("DELETE", "")):
        assert (await nora.send(method, f"/kept-copies/{other}{rest}"))[0] == 404
    viewer = await scoped(world, ("read", "volumes", "namespace/shop"), name="vic")
    for method, rest in (("GET", "/backup"), ("POST", "/restore"), ("DELETE", "")):
        assert (await viewer.send(method, f"/kept-copies/{own}{rest}"))[0] == 403
    assert (await nora.send("POST", f"/kept-copies/{own}/restore"))[0] == 200


async def test_a_volume_reports_the_state_of_its_data_on_a_lost_node(admin: Any, world: Any) -> None:
    await create_filled_volume(admin, world, "node-2")
    await world.propose(commands.SetNodeStatus(node_id="node-2", expected=NodeStatus.READY, status=NodeStatus.LOST))
    volume = await admin.get("/volumes/v?namespace=shop")
    assert (volume["status"], "`hivemind volume kept ls -n shop`" in volume["message"]) == ("unreachable", True)
    status, done = await admin.send("POST", "/volumes/v/reset?namespace=shop")
    note = volume["message"][volume["message"].index("Node node-2 is unreachable") :]
    assert (status, note in done["message"]) == (200, True)
    (item,) = (await admin.get("/kept-copies"))["kept_copies"]
    assert (item["status"], item["bytes"]) == ("unreachable", None)
    assert (await admin.send("GET", f"/kept-copies/{item['id']}/backup"))[0] == 409


async def test_missing_data_is_restored_on_any_node_while_its_app_waits(admin: Any, world: Any) -> None:
    name = await create_filled_volume(admin, world, "node-1")
    (waiting,) = await world.deploy(replicas=1, namespace="shop", volumes=[{"name": "v", "mount_path": "/data"}])
    path, world.volumes.engine_name = "/volumes/v/restore?namespace=shop&node=node-2", "new"
    assert (await put_data(world, admin, path, b"rows"))[0] == 409
    await world.propose(commands.ReportCopies("node-1", absent=(name,)))
    assert (await put_data(world, admin, path, b"rows"))[0] == 200
    state = world.fsm.state
    assert (list(state.live_copies), waiting in state.tasks, len(state.unplaced_task_ids)) == (
        ["shop/v@node-2"],
        False,
        1,
    )


async def test_missing_data_is_shown_and_reset(admin: Any, world: Any) -> None:
    name = await create_filled_volume(admin, world, "node-1")
    assert (await admin.send("POST", "/volumes/v/reset?namespace=shop"))[0] == 409
    await world.propose(commands.ReportCopies("node-1", absent=(name,)))
    volume, (alert,) = await admin.get("/volumes/v?namespace=shop"), (await admin.get("/alerts"))["alerts"]
    assert (volume["status"], volume["message"], alert["severity"]) == ("missing", alert["message"], "critical")
    assert (await admin.send("POST", "/volumes/v/reset?namespace=shop"))[0] == 200
    assert (await admin.get("/volumes/v?namespace=shop"))["status"] == "empty"
