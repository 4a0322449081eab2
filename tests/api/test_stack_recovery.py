"""Tests which data source `stack recover` chooses for a managed PostgreSQL, and the checks of its request."""

from typing import Any

import pytest

from consensus import commands
from consensus.model.backup import DirectoryTarget
from consensus.model.database import DataFacts
from consensus.model.node import NodeStatus
from consensus.model.restore import RestoreStatus
from consensus.model.volume import Volume
from consensus.queries.backups.restores import find_newest_restore
from hivemind.orchestrator.stacks.restores import decide_restore_step
from hivemind.orchestrator.stacks.stack_deploys import Wait
from hivemind.recovery.missing_resources import list_resources_lost_with_nodes
from runtime.volumes.results import BackupStoreFailed
from tests.api.conftest import NOW_S, Client
from tests.api.copied_volumes import CopyWorld, mount
from tests.api.test_recovery_advice import archive_until, create_schedule, plan_recovery, store_backup

PATH = "/stacks/default/recover"


@pytest.fixture
async def world() -> CopyWorld:
    return await CopyWorld().start(nodes=4)


async def add_database(world: CopyWorld, replica: str) -> None:
    """Run `db` on node-1. Its `replica` on node-2 is "none", "lagging" by a minute, or a "standby" with all commits."""
    await (world.fill("data", pooled=True) if replica == "none" else world.copy("data", failover="manual"))
    (task_id,) = await world.deploy("db", replicas=1, image="postgres:15", database="postgres", volumes=mount("data"))
    await world.do(commands.PlaceTasks([commands.Placement(task_id, "node-1")]))
    line = world.fsm.state.live_copies["data@node-1"].line
    await world.do(
        commands.ReportDatabase("db", "node-1", DataFacts(volume="data", major=15, line=line, superuser="pg"))
    )
    if replica != "none":
        world.set_round("data", "node-2", 60)
    if replica == "standby":
        await world.do(commands.OpenWalStream("db", "node-1", "node-2"))
        await world.do(commands.ConfirmWalStream("db", world.fsm.state.databases["db"].stream.id))


@pytest.mark.parametrize("has_archive", [True, False])
@pytest.mark.parametrize("replica", ["none", "lagging", "standby"])
@pytest.mark.parametrize("lost", [("node-1",), ("node-2",), ("node-1", "node-2")], ids=["writer", "replica", "both"])
async def test_a_database_gets_the_source_with_the_most_commits(
    world: CopyWorld, admin: Client, lost: tuple[str, ...], replica: str, has_archive: bool
) -> None:
    await add_database(world, replica)
    if has_archive:
        await create_schedule(world, "nightly")
        store_backup(world, "nightly", NOW_S - 3600)
        archive_until(world, "nightly", NOW_S - 20)
    for node_id in lost:
        await world.lose(node_id)
    ages_s: dict[Any, float] = {None: float("inf")} | ({"wal": 20} if has_archive else {})
    if replica != "none" and "node-2" not in lost:
        ages_s["replica"] = 0 if replica == "standby" else 60
    best = min(ages_s, key=ages_s.__getitem__)

    found = await plan_recovery(admin)
    assert [each["source"] for each in found["data"]] == ([best] if "node-1" in lost else [])
    status, response = await admin.send("POST", PATH, {"confirm": True, "plan": found["plan"]})
    if "node-1" not in lost:
        assert (status, response["restore"]) == (200, None)
    elif best is None:
        assert (status, found["next_steps"][0]["person"]) == (409, "provide_node")
    else:
        assert [each["source"] for each in response["restore"]["volumes"]] == [best]
        assert found["needs_confirmation"] == (ages_s[best] > 0)
        assert found["unfenced_nodes"] == ["node-1"] * (replica == "none")


async def test_a_loss_needs_a_confirmation_of_the_plan_that_was_shown(world: CopyWorld, admin: Client) -> None:
    await add_database(world, "lagging")
    await create_schedule(world, "nightly")
    store_backup(world, "nightly", NOW_S - 3600)
    await world.lose("node-1")
    shown = await plan_recovery(admin)
    status, error = await admin.send("POST", PATH, {})
    assert (status, "data loses all writes after" in error["message"], "--yes" in error["message"]) == (409, True, True)
    await world.lose("node-2")
    status, error = await admin.send("POST", PATH, {"confirm": True, "plan": shown["plan"]})
    assert (status, error["message"].partition(":")[0]) == (409, "plan")
    assert not world.fsm.state.restores
    assert world.find_group("data").failover is None


async def test_an_older_source_is_not_used_while_a_newer_one_may_only_be_unreadable(
    world: CopyWorld, admin: Client
) -> None:
    await add_database(world, "none")
    await create_schedule(world, "nightly")
    store_backup(world, "nightly", NOW_S - 3600)
    world.databases.problems = {"nightly": "the bucket does not respond"}
    await world.lose("node-1")
    found = await plan_recovery(admin)
    assert (found["data"][0]["source"], found["next_steps"][0]["person"]) == (None, "investigate")
    assert "the bucket does not respond" in found["data"][0]["problems"][0]
    assert (await admin.send("POST", PATH, {"confirm": True}))[0] == 409


async def test_the_plan_reports_a_gap_in_the_wal_archive(world: CopyWorld, admin: Client) -> None:
    await add_database(world, "none")
    await create_schedule(world, "nightly")
    archive_until(world, "nightly", NOW_S - 600)
    world.databases.latest_gap = "WAL is missing"
    await world.lose("node-1")
    (found,) = (await plan_recovery(admin))["data"]
    assert (found["source"], found["problems"]) == ("wal", ["in the WAL archive of db, WAL is missing"])


async def test_an_archive_in_a_directory_of_the_lost_node_blocks_nothing(world: CopyWorld, admin: Client) -> None:
    await add_database(world, "none")
    await create_schedule(world, "local", DirectoryTarget(path="/backups"))
    await create_schedule(world, "dumps", is_dump=True)
    store_backup(world, "dumps", NOW_S - 3600, "postgres")
    world.databases.problems = {"local": "/backups does not exist"}
    await world.lose("node-1")
    (found,) = (await plan_recovery(admin))["data"]
    assert (found["source"], "/backups does not exist" in found["problems"][0]) == ("backup", True)


async def test_the_released_commands_point_to_the_newer_source(world: CopyWorld, admin: Client) -> None:
    await add_database(world, "lagging")
    await create_schedule(world, "nightly")
    await world.do(commands.BeginBackup("nightly", 1))
    await world.do(commands.EndBackup("nightly", 1, stored="base"))
    await world.lose("node-1")
    world.databases.until_s = NOW_S - 20
    requests = (
        ("POST", "/databases/db/restore", {"to": "latest", "replace": True, "dry_run": True}),
        ("POST", "/volumes/data/promote", {"dry_run": True}),
        ("GET", "/volumes/data/replacement?by=reset", None),
    )
    for request in requests:
        status, response = await admin.send(*request)
        assert (status, "`hivemind stack recover default`" in str(response)) == (200, True), response
    # After the reset, a recovery would find nothing to do.
    await world.do(commands.StopApp("db"))
    await world.do(commands.RemoveNode("node-1", force=True))
    message = (await admin.send("POST", "/volumes/data/reset"))[1]["message"]
    assert ("newer data in a replica" in message, "stack recover" in message) == (True, False), message


async def test_a_failed_recovery_is_not_suggested_again_unchanged(world: CopyWorld, admin: Client) -> None:
    await add_database(world, "lagging")
    await world.lose("node-1")
    await admin.send("POST", PATH, {"confirm": True})
    await world.delay_failover("data", "its disk is full")
    row = find_newest_restore(world.fsm.state, "default")
    await world.do(decide_restore_step(world.fsm.state, row, NOW_S))
    (step,) = (await admin.get("/volumes/data"))["next_steps"]
    assert (step["person"], step["template"]) == ("investigate", ["stack", "recover", "default"])


async def test_a_replica_is_used_while_the_backups_are_unreadable(world: CopyWorld, admin: Client) -> None:
    await add_database(world, "lagging")
    await create_schedule(world, "nightly")
    world.volumes.fault = BackupStoreFailed("the bucket does not respond")
    await world.lose("node-1")
    assert (await plan_recovery(admin))["data"][0]["source"] == "replica"


async def test_a_promotion_that_fails_ends_the_recovery(world: CopyWorld, admin: Client) -> None:
    await add_database(world, "lagging")
    await world.lose("node-1")
    await admin.send("POST", PATH, {"confirm": True})
    assert (await admin.send("POST", PATH, {"confirm": True}))[0] == 409

    def decide() -> Any:
        return decide_restore_step(world.fsm.state, find_newest_restore(world.fsm.state, "default"), NOW_S)

    assert isinstance(decide(), Wait)
    await world.delay_failover("data", "its disk is full")
    assert (decide().status, "its disk is full" in decide().message) == (RestoreStatus.FAILED, True)


async def test_a_retained_copy_is_used_only_if_it_is_newer_than_the_backup(world: CopyWorld, admin: Client) -> None:
    await world.copy("data")
    await create_schedule(world, "nightly")
    (kept,) = await world.fail_over_and_return("data")
    await world.do(commands.SetNodeStatus(node_id="node-2", expected=NodeStatus.READY, status=NodeStatus.LOST))
    world.volumes.rounds["node-1"] = {}
    kept_at_s = world.fsm.state.kept_copies[kept].kept_at_s
    for backup_s, source in ((kept_at_s - 60, "kept"), (kept_at_s + 60, "backup")):
        store_backup(world, "nightly", backup_s)
        assert (await plan_recovery(admin))["data"][0]["source"] == source


async def test_admin_recover_suggests_the_surviving_replica_and_no_snapshot(world: CopyWorld) -> None:
    await world.copy("data")
    snapshot = Volume(name="before-update", node_id="node-1", created_at_s=NOW_S, snapshot=True, cloned_from="data")
    await world.do(commands.CreateVolume(snapshot))
    found = list_resources_lost_with_nodes(world.fsm.state, ["node-2"])
    assert [each.command.partition("    #")[0] for each in found] == ["hivemind stack recover default"]
