"""Tests the database routes: their status, and their checks before a node restores or upgrades data."""

from typing import Any

import pytest

from consensus import commands
from consensus.encoding.timestamp import format_utc
from consensus.model.backup import BackupSpec, S3Target
from consensus.model.database import DataFacts, ServerImage
from runtime.databases.peer_calls import ArchiveStatus, ServerStatus, TimeRange
from runtime.volumes.results import BackupMissing, VolumeUnreachable
from tests.api.conftest import NOW_S, Client
from tests.api.copied_volumes import CopyWorld, mount
from tests.api.test_scopes import scoped
from tests.support.migration_records import make_records

EARLIER = format_utc(NOW_S - 600)
RESTORE, UPGRADE = "/databases/db/restore", "/databases/db/upgrade"


@pytest.fixture
async def world() -> CopyWorld:
    """The database `db` of version 15 runs on node-1, with a mirror on node-2 and a backup schedule."""
    made = await CopyWorld().start()
    await made.copy("data")
    ports = [{"container_port": 5432}]
    await made.deploy("db", replicas=1, image="postgres:15", database="postgres", volumes=mount("data"), ports=ports)
    line = made.fsm.state.live_copies["data@node-1"].line
    await made.do(
        commands.ReportDatabase("db", "node-1", DataFacts(volume="data", major=15, line=line, superuser="pg"))
    )
    schedule = BackupSpec(name="nightly", volume="data", schedule="@daily", target=S3Target(bucket="store"))
    await made.do(commands.CreateBackupSchedule(schedule))
    return made


async def send_expecting_refusal(client: Client, path: str, body: Any, method: str = "POST") -> tuple[int, str]:
    status, error = await client.send(method, path, body)
    assert status >= 400, error
    return status, error["message"]


# -- views


@pytest.mark.parametrize(
    ("commits", "is_recorded", "protection", "confirmed_by"),
    [
        ("confirmed", True, "synchronous", "node-2"),
        ("confirmed", False, "alone", None),
        ("alone", False, "alone", None),
        ("waiting", True, "waiting", "node-2"),
        ("unknown", True, "unknown", "node-2"),
    ],
)
async def test_a_database_is_protected_only_if_the_server_and_the_stored_record_agree(
    world: CopyWorld, admin: Client, commits: Any, is_recorded: bool, protection: str, confirmed_by: str | None
) -> None:
    await world.do(commands.OpenWalStream("db", "node-1", "node-2"))
    stream = world.fsm.state.databases["db"].stream
    assert stream is not None
    if is_recorded:
        await world.do(commands.ConfirmWalStream("db", stream.id))
    world.databases.statuses["db"] = ServerStatus(commits=commits, stream=stream.id, lag_bytes=7)
    shown = await admin.get("/databases/db")
    assert (shown["protection"], shown["confirmed_by"], shown["lag_bytes"]) == (protection, confirmed_by, 7)
    assert (shown["version"], shown["volume"], shown["node_id"]) == (15, "data", "node-1")
    assert (await admin.get("/databases"))["databases"] == [shown]


async def test_each_response_has_the_current_state_of_the_archive(world: CopyWorld, admin: Client) -> None:
    for archive, state in (
        (ArchiveStatus(), "starting"),
        (ArchiveStatus(until_s=NOW_S), "current"),
        (ArchiveStatus(until_s=NOW_S, lag_s=59), "current"),
        (ArchiveStatus(until_s=NOW_S, lag_s=61), "late"),
        (ArchiveStatus(lag_s=61), "late"),
        (ArchiveStatus(until_s=NOW_S, problem="no route"), "failing"),
    ):
        world.databases.statuses["db"] = ServerStatus(commits="alone", archives={"nightly": archive})
        [listed] = (await admin.get("/databases"))["databases"]
        assert [each["state"] for each in listed["archives"]] == [state]


async def test_an_unresponsive_node_is_distinguished_from_a_stopped_app(world: CopyWorld, admin: Client) -> None:
    world.databases.fault = VolumeUnreachable("timeout")
    shown = await admin.get("/databases/db")
    assert (shown["protection"], shown["archives"][0]["state"]) == ("unknown", "unknown")
    await world.do(commands.StopApp("db"))
    assert (await admin.get("/databases/db"))["protection"] == "stopped"


async def test_recovery_ranges_include_the_errors_of_other_targets(world: CopyWorld, admin: Client) -> None:
    origin = {"history": "3f9a1c07", "is_latest": True, "is_present": True, "size_bytes": 5}
    times = {"first_s": int(NOW_S - 600), "last_s": int(NOW_S)}
    world.databases.ranges = [TimeRange(schedule="nightly", cluster="c0", node="old", **times, **origin)]
    world.databases.problems = {"offsite": "no route"}
    shown = await admin.get("/databases/db/restore-ranges")
    assert shown["ranges"] == [
        {
            "schedule": "nightly",
            "first": EARLIER,
            "last": format_utc(NOW_S),
            "cluster_id": "c0",
            "node_id": "old",
            **origin,
        }
    ]
    assert shown["problems"] == ["schedule offsite: no route"]


async def test_graphql_links_to_the_volume_once_it_is_known(world: CopyWorld, admin: Client) -> None:
    await world.deploy("new", replicas=1, database="postgres")
    world.databases.statuses["db"] = ServerStatus(commits="waiting")
    _, body, _ = await admin.request("POST", "/graphql", {"query": "{ databases { protection volume { name } } }"})
    assert body["data"]["databases"] == [
        {"protection": "waiting", "volume": {"name": "data"}},
        {"protection": "unknown", "volume": None},
    ]


# -- restores


@pytest.mark.parametrize("replaces", [False, True])
async def test_restored_data_has_its_migration_records(world: CopyWorld, admin: Client, replaces: bool) -> None:
    world.databases.migrations = make_records(1)
    status, answer = await admin.send("POST", RESTORE, {"to": EARLIER, "replace": replaces})
    assert (status, world.fsm.state.volumes[answer["volume"]].migrations) == (200, make_records(1))


async def test_a_restore_creates_a_new_isolated_app(world: CopyWorld, admin: Client) -> None:
    before = world.fsm.state
    status, answer = await admin.send("POST", RESTORE, {"to": EARLIER})
    assert (status, answer["name"], answer["volume"]) == (200, "db-restored", "db-restored")
    [(node_id, request)], state = world.databases.restores, world.fsm.state
    assert (node_id, request.at_s, request.into) == ("node-1", NOW_S - 600, "db-restored")
    spec = state.apps["db-restored"].spec
    assert (spec.image, spec.network_mode, spec.database, spec.ports) == ("postgres:15", "none", None, [])
    assert [(each.name, each.mount_path) for each in spec.volumes] == [("db-restored", spec.env["PGDATA"])]
    assert (state.apps["db"], state.live_copies["data@node-1"]) == (
        before.apps["db"],
        before.live_copies["data@node-1"],
    )


@pytest.mark.parametrize("replaces", [False, True])
async def test_data_of_an_earlier_version_gets_its_image(world: CopyWorld, admin: Client, replaces: bool) -> None:
    world.databases.image = ServerImage(image="postgres:14")
    _, answer = await admin.send("POST", RESTORE, {"to": EARLIER, "replace": replaces})
    assert world.fsm.state.apps[answer["name"]].spec.image == "postgres:14"


async def test_replaced_data_is_kept_for_an_undo(world: CopyWorld, admin: Client) -> None:
    before = world.choose_copy_name("data")
    status, answer = await admin.send("POST", RESTORE, {"to": EARLIER, "replace": True})
    assert (status, answer["name"]) == (200, "db")
    [kept] = world.fsm.state.kept_copies.values()
    assert kept.undo is not None
    assert kept.engine_name == before.engine_name != world.choose_copy_name("data").engine_name


@pytest.mark.parametrize("replaces", [False, True])
async def test_a_dry_run_changes_nothing(world: CopyWorld, admin: Client, replaces: bool) -> None:
    before = world.fsm.state
    status, answer = await admin.send("POST", RESTORE, {"to": EARLIER, "replace": replaces, "dry_run": True})
    assert (status, "loses all commits" in answer["message"]) == (200, replaces)
    assert world.databases.restores[0][1].dry_run
    assert (world.fsm.state.apps, world.fsm.state.live_copies) == (before.apps, before.live_copies)


@pytest.mark.parametrize("dry_run", [False, True])
async def test_a_node_in_maintenance_refuses_a_replacement_before_the_download(
    world: CopyWorld, admin: Client, dry_run: bool
) -> None:
    await world.do(commands.SetMaintenance("node-1", enable=True))
    status, message = await send_expecting_refusal(admin, RESTORE, {"to": EARLIER, "replace": True, "dry_run": dry_run})
    assert (status, world.databases.restores) == (409, [])
    assert "`hivemind node activate node-1`" in message


@pytest.mark.parametrize(
    "to", ["", "soon", "2025-13-01", "0001-01-01T00:00:00+23:00", "1969-12-31", "nan", "1e999", format_utc(NOW_S + 2)]
)
async def test_an_invalid_time_is_refused_without_calling_a_node(world: CopyWorld, admin: Client, to: str) -> None:
    status, message = await send_expecting_refusal(admin, RESTORE, {"to": to})
    assert (status, message.partition(":")[0], world.databases.restores) == (400, "to", [])


@pytest.mark.parametrize("taken_by", ["app", "volume", "job"])
async def test_a_duplicate_name_is_refused_before_the_restore_starts(
    world: CopyWorld, admin: Client, taken_by: str
) -> None:
    path, body = {
        "app": ("/deploy", {"image": "x"}),
        "volume": ("/volumes/create", {}),
        "job": ("/jobs", {"image": "x"}),
    }[taken_by]
    assert (await admin.send("POST", path, {"name": "old", **body}))[0] == 201
    status, message = await send_expecting_refusal(admin, RESTORE, {"to": EARLIER, "new_name": "old"})
    assert (status, message.partition(":")[0], world.databases.restores) == (409, "new_name", [])


async def test_a_name_used_in_another_namespace_is_accepted(world: CopyWorld, admin: Client) -> None:
    await world.deploy("old", namespace="theirs", volumes=mount("old"), replicas=0)
    before = world.fsm.state
    assert (await admin.send("POST", RESTORE, {"to": EARLIER, "new_name": "old"}))[0] == 200
    [(_, request)], state = world.databases.restores, world.fsm.state
    [new] = (app for key, app in state.apps.items() if key not in before.apps)
    assert [each.name for each in new.spec.volumes] == [request.into]
    assert state.volumes[request.into].namespace == new.spec.namespace == "default"


async def test_a_failed_restore_leaves_no_objects_behind(world: CopyWorld, admin: Client) -> None:
    world.databases.fault, before = BackupMissing("to: the archive cannot restore that"), world.fsm.state
    assert "cannot restore" in (await send_expecting_refusal(admin, RESTORE, {"to": EARLIER}))[1]
    assert (world.fsm.state.apps, world.fsm.state.volumes) == (before.apps, before.volumes)


async def test_an_impossible_restore_reports_what_is_missing(world: CopyWorld, admin: Client) -> None:
    await world.deploy("web")
    await world.deploy("new", replicas=1, database="postgres")
    body = {"to": EARLIER}
    assert "is not a database" in (await send_expecting_refusal(admin, "/databases/web/restore", body))[1]
    assert "has not run yet" in (await send_expecting_refusal(admin, "/databases/new/restore", body))[1]
    assert (await send_expecting_refusal(admin, RESTORE, {**body, "replace": True, "new_name": "other"}))[0] == 400
    assert "weekly" in (await send_expecting_refusal(admin, RESTORE, {**body, "schedule": "weekly"}))[1]
    await world.do(commands.DeleteBackupSchedule("nightly"))
    assert "has no archive" in (await send_expecting_refusal(admin, RESTORE, body))[1]
    assert (await admin.get("/databases/db/restore-ranges"))["ranges"] == []


@pytest.mark.parametrize("lacking", ["apps", "volumes"])
async def test_a_new_app_needs_the_permissions_to_create_it_in_that_namespace(world: CopyWorld, lacking: str) -> None:
    held = [(verb, "*", "namespace/default") for verb in ("read", "update")]
    held += [("create", each, f"namespace/{'other' if each == lacking else 'default'}") for each in ("apps", "volumes")]
    status, message = await send_expecting_refusal(await scoped(world, *held), RESTORE, {"to": EARLIER})
    assert (status, f"{lacking}:create" in message, world.databases.restores) == (403, True, [])


async def test_another_image_needs_the_permission_to_update_the_app(world: CopyWorld) -> None:
    client = await scoped(world, ("read", "*", "namespace/default"), ("update", "volumes", "namespace/default"))
    assert (await send_expecting_refusal(client, UPGRADE, {"image": "postgres:18"}))[0] == 403


# -- upgrades


async def test_an_upgrade_is_pinned_shown_and_cancelled(world: CopyWorld, admin: Client) -> None:
    world.registry.images["postgres:18"] = digest = "sha256:" + "8" * 64
    status, answer = await admin.send("POST", UPGRADE, {"image": "postgres:18"})
    upgrade = world.fsm.state.databases["db"].upgrade
    assert upgrade is not None
    assert (status, answer["id"], upgrade.to.image_digest) == (202, upgrade.id, digest)
    assert (await admin.get("/databases/db"))["upgrade"]["stage"] == "checking"
    for path, body in ((UPGRADE, {"image": "postgres:17"}), (RESTORE, {"to": EARLIER, "replace": True})):
        assert "is being upgraded" in (await send_expecting_refusal(admin, path, body))[1]
    assert not world.databases.restores
    assert (await admin.send("DELETE", UPGRADE))[0] == 200
    assert (await admin.get("/databases/db"))["upgrade"]["stage"] == "failed"
    assert (await send_expecting_refusal(admin, UPGRADE, None, "DELETE"))[0] == 409


@pytest.mark.parametrize("image", ["postgres:15.9", "postgres:14", "Not An Image", ""])
async def test_an_upgrade_needs_an_image_of_a_later_version(admin: Client, image: str) -> None:
    status, message = await send_expecting_refusal(admin, UPGRADE, {"image": image})
    assert (status, message.partition(":")[0]) == (400, "image")


async def test_an_update_to_another_version_is_refused_with_the_command(admin: Client) -> None:
    spec = {"name": "db", "image": "postgres:18", "database": "postgres", "volumes": mount("data")}
    status, message = await send_expecting_refusal(admin, "/apps/db", spec, "PUT")
    assert status == 409
    assert "`hivemind database upgrade db -n default --image postgres:18`" in message
