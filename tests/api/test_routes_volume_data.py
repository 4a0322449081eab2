"""Tests the volume data routes: usage, backup, restore, clones, snapshots and moves."""

from typing import Any

import pytest

from consensus import commands
from consensus.log.feature_levels import VOLUME_COPIES
from consensus.model.node import NodeStatus
from runtime.volumes.results import ArchiveRefused, VolumeBusy, VolumeNotHere, VolumeStorageFull, VolumeUnreachable

DATA = b"the volume's data"


async def create_volume(admin: Any, world: Any, name: str = "v", node: str | None = "node-1") -> None:
    body = {"name": name} if node is None else {"name": name, "node": node}
    assert (await admin.send("POST", "/volumes/create", body))[0] == 201
    if node is not None:
        world.volumes.held[node, name] = DATA


async def put_data(world: Any, admin: Any, path: str, body: bytes) -> tuple[int, Any]:
    headers = {**admin.headers, "Content-Type": "application/octet-stream"}
    answer = await world.app.test_client().put("/api" + path, data=body, headers=headers)
    content = await answer.get_json()
    return answer.status_code, content["data"] if content["success"] else content["error"]


async def test_usage_and_backup_come_from_the_node_of_the_volume(admin: Any, world: Any) -> None:
    await create_volume(admin, world)
    used = await admin.get("/volumes/v/usage")
    assert (used["node_id"], used["bytes"], used["files"], used["limit"]) == ("node-1", len(DATA), 1, None)
    for query, compression in (("", "zstd"), ("?compression=gzip", "gzip")):
        answer = await world.app.test_client().get(f"/api/volumes/v/backup{query}", headers=admin.headers)
        assert (answer.status_code, answer.content_type) == (200, f"application/{compression}")
        assert await answer.get_data() == compression.encode() + DATA
    status, error = await admin.send("GET", "/volumes/v/backup?compression=lz4")
    assert (status, "compression" in error["message"]) == (400, True)


async def test_a_restore_replaces_the_data_of_a_volume_that_is_not_mounted(admin: Any, world: Any) -> None:
    await create_volume(admin, world)
    assert (await put_data(world, admin, "/volumes/v/restore", b"new"))[0] == 200
    assert world.volumes.held == {("node-1", "v"): b"new"}
    assert world.volumes.arrivals == [("node-1", "v")]
    await world.deploy(replicas=1, volumes=[{"name": "v", "mount_path": "/data"}])
    status, error = await put_data(world, admin, "/volumes/v/restore", b"newer")
    assert (status, error["code"]) == (409, "resource_conflict")
    assert "scale its apps to 0" in error["message"]
    assert world.volumes.held == {("node-1", "v"): b"new"}


async def test_a_volume_without_data_is_restored_on_the_requested_or_the_local_node(admin: Any, world: Any) -> None:
    await world.add_node("node-2")
    await create_volume(admin, world, "v", None)
    await create_volume(admin, world, "w", None)
    assert (await admin.send("GET", "/volumes/v/usage"))[0] == 409, "no data yet"
    assert (await put_data(world, admin, "/volumes/v/restore", b"v"))[1]["node_id"] == "node-1"
    assert (await put_data(world, admin, "/volumes/w/restore?node=node-2", b"w"))[1]["node_id"] == "node-2"
    assert [v["node_id"] for v in (await admin.get("/volumes"))["volumes"]] == ["node-1", "node-2"]
    assert (await put_data(world, admin, "/volumes/w/restore?node=node-1", b"w"))[0] == 409, (
        "a restore cannot move a volume"
    )
    assert (await put_data(world, admin, "/volumes/w/restore?node=node-9", b"w"))[0] == 400


async def test_an_initial_sync_fills_only_a_volume_without_data(admin: Any, world: Any) -> None:
    await world.add_node("node-2")
    await create_volume(admin, world, "v", None)
    for query in ("initial=true&dry_run=true", "node=node-2", "initial=true&node=node-9"):
        assert (await put_data(world, admin, f"/volumes/v/sync?{query}", b"v"))[0] == 400
    world.volumes.fault = ArchiveRefused("incomplete archive")
    assert (await put_data(world, admin, "/volumes/v/sync?initial=true", b"v"))[0] == 400
    assert (await admin.get("/volumes/v"))["node_id"] is None
    world.volumes.fault = None
    assert (await put_data(world, admin, "/volumes/v/sync?initial=true&node=node-2", b"v"))[1]["node_id"] == "node-2"
    assert (await put_data(world, admin, "/volumes/v/sync?initial=true", b"again"))[0] == 409
    assert world.volumes.held == {("node-2", "v"): b"v"}


async def test_a_volume_of_a_lost_node_is_restored_on_another_node(admin: Any, world: Any) -> None:
    await world.add_node("node-2")
    await create_volume(admin, world, node="node-2")
    await world.propose(
        commands.SetNodeStatus(node_id="node-2", expected=NodeStatus.READY, status=NodeStatus.LOST, message="lost")
    )
    assert (await put_data(world, admin, "/volumes/v/restore", b"again"))[1]["node_id"] == "node-1"
    assert (await admin.get("/volumes/v"))["node_id"] == "node-1"


async def test_clones_and_snapshots_are_separate_volumes(admin: Any, world: Any) -> None:
    await create_volume(admin, world)
    status, made = await admin.send("POST", "/volumes/v/clone", {"name": "copy", "labels": {"a": "b"}})
    assert (status, made["name"], made["bytes"]) == (201, "copy", len(DATA))
    assert (await admin.send("POST", "/volumes/v/snapshots", {"name": "monday"}))[0] == 201
    assert (await admin.send("POST", "/volumes/v/clone", {"name": "copy"}))[0] == 409
    assert (await admin.send("POST", "/volumes/monday/snapshots", {"name": "of-it"}))[0] == 409
    assert [s["name"] for s in (await admin.get("/volumes/v/snapshots"))["snapshots"]] == ["monday"]
    detail = await admin.get("/volumes/copy")
    assert (detail["cloned_from"], detail["snapshot"], detail["labels"]) == ("v", False, {"a": "b"})
    world.volumes.held["node-1", "v"] = b"changed"
    assert (await admin.send("POST", "/volumes/v/rollback", {"snapshot": "monday"}))[0] == 200
    assert world.volumes.held["node-1", "v"] == DATA
    status, error = await admin.send("POST", "/volumes/v/rollback", {"snapshot": "copy"})
    assert (status, error["message"].startswith("snapshot: expected")) == (400, True)


@pytest.mark.parametrize("level", [VOLUME_COPIES - 1])
async def test_older_nodes_are_not_asked_for_a_snapshot_on_another_node(admin: Any, world: Any) -> None:
    await world.add_node("node-2")
    await create_volume(admin, world)
    assert (await admin.send("POST", "/volumes/v/snapshots", {"name": "monday"}))[0] == 201
    assert (await admin.send("POST", "/volumes/v/move", {"node": "node-2"}))[0] == 200
    assert (await admin.send("POST", "/volumes/v/rollback", {"snapshot": "monday"}))[0] == 409


async def test_a_snapshot_cannot_pose_as_an_automatic_one(admin: Any, world: Any) -> None:
    """It would count in no quota."""
    await create_volume(admin, world)
    body = {"name": "monday", "labels": {"hivemind.before-update": "db"}}
    status, error = await admin.send("POST", "/volumes/v/snapshots", body)
    assert (status, error["message"].startswith("labels: expected")) == (400, True)


async def test_a_move_changes_the_volumes_node_after_copying_the_data(admin: Any, world: Any) -> None:
    await world.add_node("node-2")
    await create_volume(admin, world)
    status, moved = await admin.send("POST", "/volumes/v/move", {"node": "node-2"})
    assert (status, moved["node_id"]) == (200, "node-2")
    assert (await admin.get("/volumes/v"))["node_id"] == "node-2"
    assert world.volumes.arrivals == [("node-2", "v")]
    assert (await admin.send("POST", "/volumes/v/move", {"node": "node-2"}))[0] == 409
    assert (await admin.send("POST", "/volumes/v/move", {"node": "node-9"}))[0] == 400
    await world.deploy(replicas=1, volumes=[{"name": "v", "mount_path": "/data"}])
    assert (await admin.send("POST", "/volumes/v/move", {"node": "node-1"}))[0] == 409, "it is used"


@pytest.mark.parametrize(
    ("fault", "status", "code"),
    [
        (VolumeUnreachable("node-1 does not respond"), 503, "unavailable"),
        (VolumeNotHere("no data"), 404, "resource_not_found"),
        (VolumeBusy("busy"), 409, "resource_conflict"),
        (ArchiveRefused("cut off"), 400, "invalid_request"),
        (VolumeStorageFull("no room"), 503, "storage_full"),
    ],
)
async def test_each_failure_has_its_own_status(admin: Any, world: Any, fault: Any, status: int, code: str) -> None:
    await create_volume(admin, world)
    world.volumes.fault = fault
    got, error = await put_data(world, admin, "/volumes/v/restore", b"x")
    assert (got, error["code"], error["message"].partition(", so ")[0]) == (status, code, str(fault))
    assert (await admin.send("GET", "/volumes/v/usage"))[0] == status
    assert (await admin.send("GET", "/volumes/v/backup"))[0] in (status, 200), "the response may already have started"
    assert world.volumes.arrivals == [("node-1", "v")]


async def test_only_local_volumes_support_data_operations(admin: Any) -> None:
    body = {"name": "m", "type": "ephemeral", "size": "64M"}
    assert (await admin.send("POST", "/volumes/create", body))[0] == 201
    for method, path in (("GET", "usage"), ("GET", "backup"), ("PUT", "restore")):
        status, error = await admin.send(method, f"/volumes/m/{path}")
        assert (status, "type ephemeral" in error["message"]) == (409, True)
        assert (await admin.send(method, f"/volumes/nowhere/{path}"))[0] == 404


async def test_only_an_admin_may_create_a_hostpath_volume(admin: Any, world: Any, make_client: Any) -> None:
    olga = make_client(world, await world.login("olga"))
    body = {"name": "etc", "type": "hostpath", "path": "/etc"}
    status, error = await olga.send("POST", "/volumes/create", body)
    assert (status, error["code"]) == (403, "permission_denied")
    assert (await admin.send("POST", "/volumes/create", body))[0] == 201
