"""Tests that all advice for a lost database suggests `stack recover`, which chooses the newest data."""

import re
from typing import Any

import pytest
from msgspec.structs import replace

from api.views.failure_impact import NodeFailureImpact
from api.views.volume import make_volume_item
from consensus import commands
from consensus.encoding.timestamp import format_utc
from consensus.model.backup import BackupResult, BackupSpec, DirectoryTarget, Dump, S3Target
from consensus.model.backup_policy import POLICY_ARCHIVE, PointReport
from consensus.model.database import DataFacts
from consensus.model.recovery_point import RepositoryAccess
from consensus.queries.backups.lost_data import describe_missing_data
from consensus.queries.nodes.stranded_tasks import explain_stranded_task
from hivemind.recovery.missing_resources import list_resources_lost_with_nodes
from runtime.databases.peer_calls import TimeRange
from runtime.stores.store import StoredBackup
from runtime.volumes.backups.naming_and_retention import make_backup_name
from tests.api.conftest import NOW_S, Client
from tests.api.copied_volumes import CopyWorld, mount

LATEST = "hivemind database restore db -n default --to latest --replace"
RECOVER = "hivemind stack recover default"
BUCKET = S3Target(bucket="store")


@pytest.fixture
async def world() -> CopyWorld:
    made = await CopyWorld().start()
    await made.fill("data", pooled=True)
    await made.deploy("db", replicas=1, image="postgres:15", database="postgres", volumes=mount("data"))
    line = made.fsm.state.live_copies["data@node-1"].line
    data = DataFacts(volume="data", major=15, line=line, superuser="pg")
    await made.do(commands.ReportDatabase("db", "node-1", data))
    return made


async def create_schedule(world: CopyWorld, name: str, target: Any = BUCKET, *, is_dump: bool = False) -> None:
    dump = Dump(app="db", preset="postgres") if is_dump else None
    spec = BackupSpec(name=name, volume="data", schedule="@daily", target=target, dump=dump)
    await world.do(commands.CreateBackupSchedule(spec))


def with_backups(state: Any, **times_s: float) -> Any:
    for name, at_s in times_s.items():
        result = BackupResult(number=1, node_id="node-1", started_at_s=at_s, ended_at_s=at_s)
        row = replace(state.backup_schedules[name], last_good=result)
        state = replace(state, backup_schedules=state.backup_schedules.set(name, row))
    return state


def list_advice(state: Any) -> list[str]:
    volume, (task,) = state.volumes["data"], state.list_app_tasks("db")
    (lack,) = (each.command for each in list_resources_lost_with_nodes(state, []) if "volume data" in each.what)
    message = make_volume_item(state, volume, []).message
    return [lack, message, explain_stranded_task(state, task), describe_missing_data(state, volume, "node-1")]


def check_advice(state: Any) -> None:
    for advice in list_advice(state):
        assert re.findall(r"hivemind [a-z]+ (?:recover|restore|promote|backup-schedule) \w+", advice) == [RECOVER], (
            advice
        )


def store_backup(world: CopyWorld, name: str, at_s: float, dump: str = "") -> None:
    backup = make_backup_name("data", began_s=at_s, number=1, compression="zstd", sealed=False, dump=dump)
    world.volumes.backups[name] = {backup: b"data"}


def archive_until(world: CopyWorld, name: str, last_s: float) -> None:
    world.databases.ranges = [
        TimeRange(schedule=name, first_s=0, last_s=int(last_s), is_present=True, history="0123abcd", is_latest=True)
    ]


async def plan_recovery(admin: Client) -> Any:
    status, response = await admin.send("POST", "/stacks/default/recover", {"dry_run": True})
    assert status == 200, response
    return response


def describe_failure_impact(state: Any) -> str:
    loss = NodeFailureImpact(state, "node-1", voters=["node-1"], homeless={}, find_copies=lambda volume: None)
    return next(each.message for each in loss.list_impacts([], [state.volumes["data"]]) if each.kind == "volume")


@pytest.mark.parametrize(("files", "dumps"), [("a", "z"), ("z", "a")])
@pytest.mark.parametrize(
    ("archived_s", "dumped_s", "best"),
    [(None, 900, "archive"), (950, 900, "archive"), (800, 900, "dump"), (0, 900, "dump"), (0, 50, "files")],
)
async def test_all_recovery_advice_uses_the_newest_data(
    world: CopyWorld, admin: Client, files: str, dumps: str, archived_s: int | None, dumped_s: int, best: str
) -> None:
    await create_schedule(world, files)
    await create_schedule(world, dumps, is_dump=True)
    await world.do(commands.ReportArchives("db", {} if archived_s is None else {files: archived_s}))
    await world.lose("node-1")
    state, name = with_backups(world.fsm.state, **{files: 100, dumps: dumped_s}), dumps if best == "dump" else files
    check_advice(state)
    store_backup(world, files, 100)
    store_backup(world, dumps, dumped_s, "postgres")
    if archived_s != 0:
        archive_until(world, files, archived_s or NOW_S)
    (chosen,) = (await plan_recovery(admin))["data"]
    assert ("WAL archive" if best == "archive" else f"of schedule {name}") in chosen["description"]
    shown, at_s = (
        make_volume_item(state, state.volumes["data"], []).recovery,
        {"dump": dumped_s, "files": 100}.get(best, archived_s),
    )
    assert shown is not None
    assert (shown.kind, shown.schedule, shown.data_at) == (best, name, at_s and format_utc(at_s))
    assert ("WAL archive" in describe_failure_impact(state)) == (best == "archive")
    assert ("last 30 s" in describe_failure_impact(state)) == ("last 30 s" in shown.message) == (archived_s is None)


async def test_a_bucket_is_used_if_no_node_has_the_directory(world: CopyWorld, admin: Client) -> None:
    await create_schedule(world, "local", DirectoryTarget(path="/backups"))
    await world.lose("node-1")
    state = with_backups(world.fsm.state, local=100)
    check_advice(state)
    assert "unless /backups is on another machine" in describe_failure_impact(state)
    await create_schedule(world, "dumps", is_dump=True)
    store_backup(world, "dumps", 50, "postgres")
    assert "of schedule dumps" in (await plan_recovery(admin))["data"][0]["description"]


async def test_a_backup_of_the_state_may_be_older_than_the_first_base_backup(world: CopyWorld) -> None:
    await create_schedule(world, "dumps", is_dump=True)
    await create_schedule(world, "nightly")
    state = with_backups(world.fsm.state, dumps=50)
    assert list_advice(state)[0].startswith(RECOVER)
    assert "WAL archive" not in describe_failure_impact(state)


async def test_the_stored_alert_keeps_its_old_format_until_all_nodes_are_upgraded(world: CopyWorld) -> None:
    await create_schedule(world, "dumps", is_dump=True)
    await create_schedule(world, "nightly")
    state = with_backups(world.fsm.state, dumps=50, nightly=100)
    state = replace(state, cluster=replace(state.cluster, feature_level=5))
    assert "backup-schedule restore dumps" in describe_missing_data(state, state.volumes["data"], "node-1")


async def test_a_restore_to_latest_works_when_the_database_node_is_lost(world: CopyWorld, admin: Client) -> None:
    await create_schedule(world, "nightly")
    await world.lose("node-1")
    world.databases.until_s = NOW_S - 20
    body = {"to": "latest", "replace": True, "node": "node-3", "history": "0123abcd"}
    status, answer = await admin.send("POST", "/databases/db/restore", body)
    assert (status, answer["restored_to"], answer["history"]) == (200, format_utc(NOW_S - 20), "0123abcd")
    [(node_id, request)] = world.databases.restores
    assert (node_id, request.at_s, world.fsm.state.volumes["data"].node_id) == ("node-3", None, "node-3")
    status, error = await admin.send("POST", "/databases/db/restore", {**body, "history": "newest"})
    assert (status, error["message"].partition(":")[0]) == (400, "history")


@pytest.mark.parametrize("dump", ["", "postgres"])
@pytest.mark.parametrize("later_s", [-5, 60])
async def test_a_backup_restore_reports_that_the_wal_archive_is_newer(
    world: CopyWorld, admin: Client, dump: str, later_s: int
) -> None:
    await create_schedule(world, "nightly")
    await create_schedule(world, "dumps", is_dump=True)
    last_s = int(NOW_S) - 600 + later_s
    world.databases.ranges = [
        TimeRange(schedule="nightly", first_s=0, last_s=last_s, is_present=False, history="0123abcd", is_latest=True),
        TimeRange(schedule="nightly", first_s=0, last_s=int(NOW_S), is_present=True, history="ffffffff", line="other"),
    ]
    backup = make_backup_name("data", began_s=NOW_S - 600, number=1, compression="zstd", sealed=False, dump=dump)
    preview = await admin.get(f"/volumes/data/replacement?schedule={'dumps' if dump else 'nightly'}&backup={backup}")
    command = f"`hivemind database restore db -n default --to {format_utc(last_s)[:19]}Z --history 0123abcd --replace`"
    assert (command in preview["message"], "WAL archive" in preview["message"]) == (later_s > 0, later_s > 0)


async def test_a_new_schedule_on_a_lost_clusters_target_first_suggests_its_wal_archive(
    world: CopyWorld, admin: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def list_stored(node_id: str, schedule: str) -> list[StoredBackup]:
        return [
            StoredBackup(
                make_backup_name("data", began_s=0, number=1, compression="zstd", sealed=False, owner="000000"), 1
            )
        ]

    monkeypatch.setattr(world.volumes, "stored", list_stored)
    body = {"name": "nightly", "volume": "data", "schedule": "@daily", "target": {"type": "directory", "path": "/b"}}
    _, answer = await admin.send("POST", "/backup-schedules", {**body, "keep": {"count": 7}})
    assert re.findall("`(.*?)`", " ".join(answer["warnings"]))[0] == LATEST


@pytest.mark.parametrize("late", [{}, {POLICY_ARCHIVE: 0}])
async def test_all_recovery_advice_considers_the_backup_repository(world: CopyWorld, late: dict[str, float]) -> None:
    await create_schedule(world, "dumps", is_dump=True)
    await world.do(commands.SetBackupPolicy(RepositoryAccess(target=BUCKET, key_sealed=b""), "repository"))
    await world.do(commands.BeginStackBackup("default", 1))
    point = world.fsm.state.stack_backups["default"].running.point
    await world.do(commands.EndStackBackup("default", point, PointReport(is_stored=True, volumes={"data": "snapshot"})))
    await world.do(commands.ReportArchives("db", late))
    await world.lose("node-1")
    state = with_backups(world.fsm.state, dumps=50)
    check_advice(state)
    assert ("since its last backup" if late else "WAL archive in the backup repository") in describe_failure_impact(
        state
    )
