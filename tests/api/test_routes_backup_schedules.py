"""Tests backup schedules over the API: permissions, validation, and secrets that are never returned."""

import json
from typing import Any

import pytest

from consensus import commands
from consensus.model.backup import S3Target, compute_schedule_hash
from runtime.volumes.results import BackupStoreFailed

S3 = {"type": "s3", "bucket": "backups", "access_key_id": "id", "secret_access_key": "very secret"}
BODY = {"name": "nightly", "volume": "v", "schedule": "0 3 * * *", "target": {"type": "directory", "path": "/b"}}
NAME = "v-20260101T030000Z-1.tar.zst"


@pytest.fixture
async def volume(admin: Any) -> None:
    assert (await admin.send("POST", "/volumes/create", {"name": "v", "node": "node-1"}))[0] == 201


async def test_a_schedule_is_created_updated_and_deleted(admin: Any, volume: None, world: Any) -> None:
    assert (await admin.send("POST", "/backup-schedules", BODY))[0] == 201
    assert (await admin.send("POST", "/backup-schedules", BODY))[0] == 409
    shown = await admin.get("/backup-schedules/nightly")
    assert (shown["status"], shown["target"], shown["last"], shown["spec"]) == ("waiting", "/b", None, BODY)
    status, started = await admin.send("POST", "/backup-schedules/nightly/run")
    assert (status, started["number"]) == (201, 1)
    status, error = await admin.send("POST", "/backup-schedules/nightly/run")
    assert (status, "is being backed up" in error["message"]) == (409, True)
    await world.propose(commands.EndBackup("nightly", 1, error="no room"))
    shown = await admin.get("/backup-schedules/nightly")
    assert (shown["status"], shown["failures"], shown["last_error"]) == ("failed", 1, "no room")
    assert (await admin.get("/alerts"))["alerts"][0]["resource"] == "volume/v"
    await admin.send("POST", "/backup-schedules/nightly/run")
    await world.propose(commands.EndBackup("nightly", 2, stored=NAME, size_bytes=5, deleted=1))
    (item,) = (await admin.get("/backup-schedules?status=succeeded"))["backup_schedules"]
    assert (item["last_stored"], item["last_error"], item["failures"]) == (NAME, None, 0)
    query = "{ volumes(limit: 5) { backup_schedules(limit: 5) { name status last { bytes } volume { name } } } }"
    _, answer, _ = await admin.request("POST", "/graphql", {"query": query})
    assert "errors" not in answer, answer
    (listed,) = answer["data"]["volumes"][0]["backup_schedules"]
    assert listed == {"name": "nightly", "status": "succeeded", "last": {"bytes": 5}, "volume": {"name": "v"}}
    assert (await admin.send("DELETE", "/backup-schedules/nightly"))[0] == 200
    assert (await admin.send("GET", "/backup-schedules/nightly"))[0] == 404


async def test_secrets_are_stored_and_never_returned(admin: Any, volume: None, world: Any) -> None:
    body = {**BODY, "target": S3, "passphrase": "horse", "keep": {"count": 7, "age": "30d"}}
    assert (await admin.send("POST", "/backup-schedules", body))[0] == 201
    shown = await admin.get("/backup-schedules/nightly")
    assert (shown["encrypted"], shown["target"]) == (True, "s3://backups/")
    assert "secret" not in json.dumps(shown)
    assert "horse" not in json.dumps(shown)

    def stored_secrets() -> tuple[bytes | None, bytes | None]:
        spec = world.fsm.state.backup_schedules["nightly"].spec
        assert isinstance(spec.target, S3Target)
        return spec.target.secret_key_sealed, spec.passphrase_sealed

    assert (await admin.send("PUT", "/backup-schedules/nightly", {**shown["spec"], "suspended": True}))[0] == 200
    assert stored_secrets() == (b"very secret", b"horse"), "an update keeps secrets that it omits"
    other = {**shown["spec"], "passphrase": "", "target": {**S3, "secret_access_key": "new"}}
    assert (await admin.send("PUT", "/backup-schedules/nightly", other))[0] == 200
    assert stored_secrets() == (b"new", None)
    other["target"] = {"type": "s3", "bucket": "backups", "access_key_id": "another"}
    status, error = await admin.send("PUT", "/backup-schedules/nightly", other)
    assert (status, "target.secret_access_key" in error["message"]) == (400, True), (
        "a new access key id needs its own secret"
    )


async def test_only_an_admin_writes_to_a_host_directory(admin: Any, volume: None, world: Any, make_client: Any) -> None:
    operator, viewer = [make_client(world, await world.login(name)) for name in ("olga", "vera")]
    assert (await operator.send("POST", "/backup-schedules", BODY))[0] == 403
    assert (await viewer.send("POST", "/backup-schedules", {**BODY, "target": S3}))[0] == 403
    assert (await operator.send("POST", "/backup-schedules", {**BODY, "target": S3}))[0] == 201
    assert (await operator.send("PUT", "/backup-schedules/nightly", BODY))[0] == 403


@pytest.mark.parametrize(
    ("wrong", "field"),
    [
        ({"schedule": "soon"}, "schedule"),
        ({"volume": "unknown"}, "volume"),
        ({"target": {"type": "tape"}}, "target"),
        ({"target": {"type": "directory", "path": "b"}}, "target.path"),
        ({"target": {**S3, "path": "/b"}}, "target"),
        ({"keep": {"count": 0}}, "keep.count"),
        ({"keep": {"age": "soon"}}, "keep.age"),
        ({"passphrase_sealed": "x"}, "passphrase_sealed"),
        ({"name": "../x"}, "name"),
    ],
)
async def test_an_invalid_field_is_reported(admin: Any, volume: None, wrong: dict[str, Any], field: str) -> None:
    status, error = await admin.send("POST", "/backup-schedules", {**BODY, **wrong})
    assert (status, field in error["message"]) == (400, True), error
    assert (await admin.get("/backup-schedules"))["total"] == 0


async def test_listing_stored_backups_accepts_the_node_to_read_from(admin: Any, volume: None, world: Any) -> None:
    await admin.send("POST", "/backup-schedules", BODY)
    world.volumes.backups["nightly"] = {NAME: b"old"}
    listed = await admin.get("/backup-schedules/nightly/backups?node=node-1&bytes=3")
    assert [each["name"] for each in listed["backups"]] == [NAME]


async def test_stored_backups_are_listed_and_restored(admin: Any, volume: None, world: Any) -> None:
    await admin.send("POST", "/backup-schedules", BODY)
    status, error = await admin.send("POST", "/volumes/v/restore", {"schedule": "nightly"})
    assert (status, "has no backup" in error["message"]) == (409, True)
    later = NAME.replace("Z-1", "Z-2")
    world.volumes.backups["nightly"] = {NAME: b"old", later: b"newest"}
    assert [each["name"] for each in (await admin.get("/backup-schedules/nightly/backups"))["backups"]] == [later, NAME]
    status, done = await admin.send("POST", "/volumes/v/restore", {"schedule": "nightly"})
    assert (status, done["bytes"], later in done["message"]) == (200, 6, True)
    assert (await admin.send("POST", "/volumes/v/restore", {"schedule": "nightly", "backup": NAME}))[0] == 200
    assert world.volumes.held["node-1", "v"] == b"old"
    assert (await admin.send("POST", "/volumes/v/restore", {"schedule": "nightly", "backup": "x"}))[0] == 404
    assert (await admin.send("POST", "/volumes/v/restore", {"schedule": "x"}))[0] == 400
    await world.deploy(replicas=1, volumes=[{"name": "v", "mount_path": "/data"}])
    assert (await admin.send("POST", "/volumes/v/restore", {"schedule": "nightly"}))[0] == 409
    world.volumes.fault = BackupStoreFailed("bucket 'b' does not respond")
    status, error = await admin.send("GET", "/backup-schedules/nightly/backups")
    assert (status, error["message"]) == (503, "bucket 'b' does not respond")


async def test_backups_of_another_cluster_on_the_target_are_pointed_out(admin: Any, volume: None, world: Any) -> None:
    lost = "v-20260101T030000Z-9.aaaaaa.aaaaaaaaaa.tar.zst"
    world.volumes.backups["nightly"] = stored = {lost: b"many files"}
    hint = f"`hivemind volume backup-schedule restore nightly {lost} -n default` restores the one from 2026-01-01 03:00"
    body = {**BODY, "keep": {"count": 3}}
    (warning,) = (await admin.send("POST", "/backup-schedules", body))[1]["warnings"]
    assert hint in warning
    assert "warnings" not in (await admin.send("PUT", "/backup-schedules/nightly", {**body, "suspended": True}))[1]
    moved = {**body, "target": S3}
    assert (await admin.send("PUT", "/backup-schedules/nightly", moved))[1]["warnings"] == [warning]

    state = world.fsm.state
    own = (
        "v-20260102T030000Z-1."
        f"{compute_schedule_hash(state.cluster.id, state.backup_schedules['nightly'])}.bbbbbbbbbb.tar.zst"
    )
    stored[own] = b"none"
    for method, path, request in (
        ("POST", "/volumes/v/restore", {"schedule": "nightly"}),
        ("GET", "/volumes/v/replacement?schedule=nightly", None),
    ):
        status, error = await admin.send(method, path, request)
        assert (status, "may be of an empty volume" in error["message"], lost in error["message"]) == (409, True, True)
    first, second = (await admin.get("/backup-schedules/nightly/backups"))["backups"]
    assert (lost in first["warning"], second["warning"]) == (True, None)
    assert (await admin.send("POST", "/volumes/v/restore", {"schedule": "nightly", "backup": own}))[0] == 200

    stored[own] = b"as large as a new database"
    preview = await admin.get("/volumes/v/replacement?schedule=nightly")
    assert preview["source"] == own
    assert hint in preview["message"]


async def test_a_schedule_is_created_although_its_target_cannot_be_listed(admin: Any, volume: None, world: Any) -> None:
    world.volumes.fault = BackupStoreFailed("access denied")
    status, answer = await admin.send("POST", "/backup-schedules", {**BODY, "keep": {"count": 3}})
    assert status == 201
    assert answer["warnings"] == ["the target of schedule nightly was not checked for earlier backups: access denied"]
