"""Tests the CLI commands for replicated volumes, against the real API."""

import json
from pathlib import Path
from typing import Any

import pytest
import trio
from click.testing import CliRunner, Result

from consensus.commands import (
    ArrangeGroups,
    BeginHandover,
    CancelHandover,
    CreateBackupSchedule,
    DelayHandover,
    EndBackup,
    EndDumpLoad,
    RemoveTasks,
    RenewCopy,
    ReportMirror,
    ReportTasks,
    StopForHandover,
    TriggerBackup,
)
from consensus.commands.volume_group import GroupPlan
from consensus.model.alert import AlertKind, Severity
from consensus.model.volume_copies import DumpLoad
from consensus.queries.alert_reconciliation import raise_alert
from hivemind.cli.commands.volumes import backup_schedule
from hivemind.cli.main import cli
from hivemind.cli.output.replication import describe_failover_data_loss, list_replication_notes
from hivemind.progress import replication_progress
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.api.copied_volumes import CopyWorld
from tests.consensus.apply import test_volume_backup
from tests.hivemind.cli import test_namespaces

bridge, hivemind = test_namespaces.bridge, test_namespaces.hivemind


@pytest.fixture
async def world() -> CopyWorld:
    return await CopyWorld().start()


async def test_flags_reach_the_policy_and_warnings_go_to_standard_error(world: Any, hivemind: Any) -> None:
    created = await hivemind("volume", "create", "data", "--copies", "4", "--max-loss", "30s")
    assert (created.exit_code, "only 3 nodes" in created.stderr, "only 3" in created.stdout) == (0, True, False)
    updated = await hivemind("volume", "update", "data", "--copies", "2", "--failover", "manual", "--size", "2G")
    assert (updated.exit_code, updated.stderr) == (0, "")
    policy = world.fsm.state.volume_policies["data"]
    assert (policy.copies, policy.max_loss_s, policy.failover, policy.pooled) == (2, 30, "manual", False)
    for flags, field in (((), "--copies"), (("--copies", "0"), "copies"), (("--max-loss", "soon"), "max_loss")):
        refused = await hivemind("volume", "update", "data", *flags)
        assert (refused.exit_code, field in refused.stderr) == (ExitCode.USAGE, True)


async def test_replica_columns_and_details_appear_only_for_replicated_volumes(world: Any, hivemind: Any) -> None:
    await world.fill("plain")
    before = (await hivemind("volume", "ls")).stdout.splitlines()[0].split()
    assert before == ["NAME", "TYPE", "SIZE", "NODE", "USED", "BY", "CREATED", "DATA"]
    details = (await hivemind("volume", "info", "plain")).stdout
    assert [word for word in ("copies", "pool", "max_loss", "failover") if word in details] == []

    await world.copy("data", "wal", mirrors=("node-2", "node-3"), failover="manual")
    del world.volumes.rounds["node-3"]
    header, data, plain, _ = (await hivemind("volume", "ls")).stdout.splitlines()
    assert header.split() == [*before, "COPIES", "LAG"]
    assert (data.split(maxsplit=7)[7], plain.split()[7:]) == ("2/3     node-2 1.0s, node-3 unknown", ["-", "-"])
    details = (await hivemind("volume", "info", "data")).stdout
    assert details == (await hivemind("inspect", "data")).stdout
    lines = [line.split() for line in details.splitlines()]
    assert ["node-2", "zone1", "copy", "ready", "1.0s", "2025-06-15T15:06:39Z"] in lines
    assert ["node-3", "zone1", "copy", "unknown", "unknown", "-"] in lines
    assert ["copied_with", "wal"] in lines
    assert "not automatic: failover is set to manual" in details
    rows = json.loads((await hivemind("volume", "ls", "-o", "json")).stdout)
    assert [note.partition(": failover")[0] for note in list_replication_notes(rows)] == [
        f"{name}: does not fail over automatically" for name in ("data", "wal")
    ]


async def test_a_narrow_terminal_keeps_the_replica_column_and_gets_notes(
    world: Any, hivemind: Any, monkeypatch: Any
) -> None:
    await world.copy("data", unfenced="db has the host's network")
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda stream: True)
    result = await hivemind("volume", "ls", COLUMNS="50")
    assert result.stdout.splitlines()[0].split()[:5] == ["NAME", "TYPE", "NODE", "COPIES", "LAG"]
    assert "data: does not fail over automatically: db has the host's network" in " ".join(result.stderr.split())


@pytest.mark.parametrize(("flags", "answer", "code"), [((), "n\n", 1), ((), "", 1), (("--dry-run",), "", 0)])
async def test_promotion_requires_confirmation(world: Any, hivemind: Any, flags: Any, answer: str, code: int) -> None:
    await world.copy("data", unfenced="the cluster has fewer than 3 nodes")
    await world.lose("node-1")
    result = await trio.to_thread.run_sync(
        lambda: CliRunner().invoke(cli, ["volume", "promote", "data", *flags], answer)
    )
    assert (result.exit_code, world.find_group("data").failover) == (code, None)
    for text in ("copy on node-2 (zone zone1): ready, 1.0s old", "after 2025-06-15T15:06:39Z", "is not fenced"):
        assert text in result.stderr


@pytest.mark.parametrize(
    ("end", "code", "text"),
    [
        ("finish", 0, "is on node node-2 now: it has the data up to 2025-06-15T15:06:39Z; up to 1.0s of writes"),
        ("delay", ExitCode.GENERAL, "no replica was promoted: node node-2 has no complete copy"),
        ("none", ExitCode.GENERAL, "the promotion continues: `hivemind volume info data -n shop`"),
    ],
)
async def test_a_promotion_waits_for_the_leader(world: Any, hivemind: Any, end: str, code: int, text: str) -> None:
    await world.copy("shop/data")
    await world.lose("node-1")
    await world.delay_failover("shop/data", "an earlier problem")

    async def lead() -> None:
        while not world.find_group("shop/data").failover.ordered:
            await world.fsm.watch.wait_past_index(world.fsm.index)
        if end == "finish":
            await world.finish_failover("shop/data", "node-2")
        elif end == "delay":
            await world.delay_failover("shop/data", "node node-2 has no complete copy")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(lead)
        timeout = "0.2" if end == "none" else "60"
        result: Result = await hivemind("volume", "promote", "data", "-n", "shop", "--yes", "--timeout", timeout)
        nursery.cancel_scope.cancel()
    assert (result.exit_code, text in result.output) == (code, True), result.output


@pytest.mark.slow
async def test_a_move_shows_its_steps_and_can_be_cancelled(world: Any, hivemind: Any, bridge: Any) -> None:
    await world.copy("data", "wal")
    for words in ((), ("node-2", "--cancel")):
        assert (await hivemind("volume", "move", "data", *words)).exit_code == ExitCode.USAGE

    async def cancel() -> None:
        # The read before the move, and two looks: the first one has been printed by then.
        while sum(answer[0] == "GET" for answer in bridge.answers) < 3:  # noqa: ASYNC110
            await trio.sleep(0.05)
        await world.do(CancelHandover("data", world.find_group("data").handover.since_s, "a user cancelled the move"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel)
        moved = await hivemind("volume", "move", "data", "node-2")
    assert moved.exit_code == ExitCode.CONFLICT
    assert "data, wal: the latest changes go to node-2, while the apps run" in moved.stderr
    assert "a user cancelled the move" in moved.stderr

    await world.do(BeginHandover("data", "node-3"))
    assert (await hivemind("volume", "move", "data", "--cancel")).exit_code == 0
    assert world.find_group("data").handover is None


@pytest.mark.slow
async def test_a_drain_that_times_out_names_the_volume_that_is_left(world: Any, hivemind: Any) -> None:
    await world.copy("data")
    group = world.find_group("data")
    await world.do(DelayHandover(group.id, group.epoch, "no room"))
    drained = await hivemind("node", "drain", "node-1", "--wait", "--timeout", "0.5")
    assert drained.exit_code == ExitCode.GENERAL
    assert "1 volume is left on node-1\n  data: volume data stays for now: no room" in drained.stderr


@pytest.mark.slow
async def test_a_drain_waits_until_the_apps_respond_again(world: Any, hivemind: Any) -> None:
    (task_id,) = await world.deploy("web", replicas=1)

    async def end_replica() -> None:
        while not world.fsm.state.nodes["node-1"].draining:
            await world.fsm.wait_for_change(nodes=world.fsm.state.nodes)
        await world.do(RemoveTasks([task_id]))
        await world.do(ReportTasks("node-1", [], removed=[task_id]))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(end_replica)
        drained = await hivemind("node", "drain", "node-1", "--wait", "--timeout", "3")
    assert drained.exit_code == ExitCode.GENERAL
    assert "node-1 is empty, but not all of its apps are serving again" in drained.stderr


async def test_a_move_waits_for_the_restore_of_a_dump(world: Any, hivemind: Any) -> None:
    await world.copy("data")
    name = world.choose_copy_name("data").engine_name
    await world.do(RenewCopy("data", "node-1", name, DumpLoad(backup="nightly-1", app="db", preset="postgres")))
    await world.do(BeginHandover("data", "node-2"))
    group = world.find_group("data")
    stop = StopForHandover(group.id, group.epoch, group.handover.since_s)
    assert "the move is waiting for the restore of dump nightly-1" in (await world.propose(stop)).message
    await world.do(EndDumpLoad("data", "node-1", name, True))
    await world.do(stop)


@pytest.mark.parametrize("command", [("restore", "data", "FILE"), ("rollback", "data", "monday"), ("delete", "data")])
async def test_data_loss_prompts_for_confirmation_only_when_interactive(
    world: Any, hivemind: Any, command: tuple[str, ...], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    await world.fill("data")
    world.volumes.held["node-1", "data"] = b"old"
    assert (await hivemind("volume", "snapshot", "data", "monday")).exit_code == 0
    world.volumes.held["node-1", "data"] = b"new"
    (tmp_path / "file").write_bytes(b"old")
    words = ["volume", *(str(tmp_path / "file") if word == "FILE" else word for word in command)]

    def is_changed() -> bool:
        return "data" not in world.fsm.state.volumes or world.volumes.held["node-1", "data"] != b"new"

    with monkeypatch.context() as terminal:
        terminal.setattr("click.testing._NamedTextIOWrapper.isatty", lambda self: True, raising=False)
        asked = await hivemind(*words)
    assert (asked.exit_code, "[y/N]" in asked.stderr, is_changed()) == (1, True, False), asked.output
    done = await hivemind(*words)
    assert (done.exit_code, "[y/N]" in done.output, is_changed()) == (0, False, True), done.output


def test_a_lossless_database_failover_reports_data_loss_only_for_other_files() -> None:
    last = {"former_node_id": "n3", "data_at": "2025-06-15T15:06:39Z", "lag_s": 2.0, "most_lost_s": 11.0}
    assert describe_failover_data_loss({**last, "lossless_databases": ["db"]}) == (
        "database db lost no acknowledged commit; any other files are as of 2025-06-15T15:06:39Z (up to 11s behind)"
    )
    assert "up to 2.0s of writes were lost" in describe_failover_data_loss(last)


@pytest.mark.parametrize("succeeds", [True, False])
async def test_an_update_waits_for_its_replica(world: Any, hivemind: Any, monkeypatch: Any, succeeds: bool) -> None:
    await world.fill("data", pooled=True)

    async def look_after_each_step(look: Any) -> None:
        assert not await look()
        await world.do(ArrangeGroups("node-1", {}, (GroupPlan(("data",), ("node-2",), "manual"),)))
        assert not await look()
        group, about = world.find_group("data"), {"resource": "volume/data", "message": "no room", "wall_s": 1.0}
        late = raise_alert(world.fsm.state, AlertKind.COPY_LATE, "data@node-2", severity=Severity.WARNING, **about)
        await world.do(ReportMirror(group.id, group.epoch, "node-2") if succeeds else late)
        assert await look()

    monkeypatch.setattr(replication_progress, "poll_until", look_after_each_step)
    done = await hivemind("volume", "update", "data", "--copies", "2")
    last = "volume data: replicated" if succeeds else "warning: volume data is not fully protected: no room"
    assert (done.exit_code, done.stderr.splitlines()[-2:]) == (0, ["volume data: replicating to node node-2", last])


async def test_a_manual_backup_follows_the_automatic_first_one(world: Any, hivemind: Any, monkeypatch: Any) -> None:
    await world.fill("data")
    await world.do(CreateBackupSchedule(test_volume_backup.make_backup_spec(volume="data"), run_now=True))
    await world.do(TriggerBackup("nightly"))

    async def end_first(look: Any) -> None:
        assert not await look()
        await world.do(EndBackup("nightly", 1, stored="x"))
        assert await look()

    monkeypatch.setattr(backup_schedule, "poll_until", end_first)
    assert (await hivemind("volume", "backup-schedule", "run", "nightly")).exit_code == 0
    assert world.fsm.state.backup_schedules["nightly"].running.number == 2
