"""Tests offline repairs, and the other `admin` commands on a log with an entry that cannot be applied."""

import errno
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from consensus import apply
from consensus import commands as c
from consensus.log import feature_levels
from consensus.log.entry import CommandId, Entry, encode
from consensus.model.namespace import strip_namespace
from consensus.raft import offline_tools as raft_files
from consensus.raft.commit_index_file import write_commit_mark
from consensus.raft.journal import Journal
from consensus.raft.log_record import REGULAR
from consensus.raft.storage import create_storage, open_storage
from consensus.replica import snapshot
from consensus.replica.row_repair import DROPPABLE_TABLES, remove_row
from consensus.replica.state_machine import StateMachine
from hivemind.cli.commands.admin.admin import admin
from hivemind.recovery import backup_file
from hivemind.recovery.offline import replay, replay_entries_skipping_failures
from tests import stored
from tests.consensus.making import ADMIN, CLUSTER, spec
from tests.support.poisoned_daemon import deploy_or_raise

SECRET = "hunter2-in-a-variable"


def encode_entry(number: int, command: c.AnyCommand, needs: int = 1) -> list[bytes]:
    return encode(Entry(id=CommandId("test", number), time_s=100.0 + number, command=command, level=needs))


def encode_deploy_entry(number: int, name: str, **env: str) -> list[bytes]:
    return encode_entry(number, c.DeployApp(spec(name, env=env)))


POISONED = encode_deploy_entry(3, "poison", PASSWORD=SECRET)
HEALTHY = [*encode_entry(1, c.FoundCluster(CLUSTER, ADMIN)), *encode_deploy_entry(2, "before")]
LOG = [*HEALTHY, *POISONED, *encode_deploy_entry(4, "between"), *POISONED, *encode_deploy_entry(5, "after")]
"""The first command has index 2. The poisoned one is at 4, and its proposer repeated it at 6."""


@pytest.fixture(autouse=True)
def failing_apply_handler(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setitem(apply._APPLY, c.DeployApp, deploy_or_raise)
    apply.get_handler.cache_clear()
    yield
    apply.get_handler.cache_clear()


def make_node(data_dir: Path, entries: list[bytes], committed: int = 0) -> Path:
    create_storage(data_dir / "raft", "n1", ["n1", "n2", "n3"])
    storage = open_storage(data_dir / "raft", "n1")
    for index, data in enumerate(entries, 2):
        storage.journal.add(REGULAR + data, index, 1)
    storage.journal.begin_flush().run()
    storage.close()
    write_commit_mark(data_dir / "raft", committed, 1)
    return data_dir


def run_admin_command(*words: object) -> Result:
    result = CliRunner().invoke(admin, [str(word) for word in words], catch_exceptions=False)
    assert SECRET not in result.output
    assert "Traceback" not in result.output
    return result


def apps_of(fsm: StateMachine) -> list[str]:
    return sorted(map(strip_namespace, fsm.state.apps))


def files_of(folder: Path) -> dict[Path, bytes]:
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_inspect_backup_and_recover_report_the_failing_entry_and_continue(tmp_path: Path) -> None:
    node, backup = make_node(tmp_path / "n1", LOG), tmp_path / "backup"
    inspected = run_admin_command("inspect", node, "-o", "json")
    assert (json.loads(inspected.stdout)["apps"], json.loads(inspected.stdout)["failed_entries"]) == (3, [4, 6])
    assert f"hivemind admin skip-entry 4 --from {node}" in inspected.stderr
    for done in (
        inspected,
        run_admin_command("backup", "--from", node, backup),
        run_admin_command("recover", "--from", node, "--yes"),
    ):
        assert done.exit_code == 0, done.output
        assert "entry 4 (DeployApp 'poison'): KeyError in deploy_or_raise at support/poisoned_daemon.py" in done.stderr
    assert backup_file.summarize_backup(backup)["apps"] == 3
    assert raft_files.inspect(node / "raft").voters == ("n1",)


def test_a_recovery_starts_a_new_epoch_once_and_keeps_the_state(tmp_path: Path) -> None:
    node, epochs = (
        make_node(tmp_path, [*HEALTHY, *encode_entry(3, c.RaiseFeatureLevel(feature_levels.LEVEL))]),
        [CLUSTER.epoch],
    )
    events = replay(node / "raft").events.freeze()
    for _ in range(2):
        assert run_admin_command("recover", "--from", node, "--yes").exit_code == 0
        fsm = replay(node / "raft")
        assert (apps_of(fsm), fsm.events.freeze()) == (["before"], events)
        epochs.append(fsm.state.cluster.epoch)
    assert epochs[0] != epochs[1] == epochs[2]


def test_skipping_an_entry_skips_its_duplicates_and_nothing_else(tmp_path: Path) -> None:
    node = make_node(tmp_path, [*LOG, *encode_deploy_entry(6, "poison-2")])
    before, entries = files_of(node / "raft"), raft_files.read_snapshot_and_entries(node / "raft")[1]
    done = run_admin_command("skip-entry", 4, "--from", node)
    assert done.exit_code == 0
    assert "skip-entry 8" in done.stderr, "the next entry that fails"
    assert files_of(node / "raft.before-skip-4") == before
    now = raft_files.read_snapshot_and_entries(node / "raft")[1]
    assert [(e.index, e.term) for e in now] == [(e.index, e.term) for e in entries]
    assert [old.index for old, new in zip(entries, now, strict=True) if old != new] == [4, 6]
    again = run_admin_command("skip-entry", 4, 8, 99, "--from", node)
    assert again.exit_code == 0
    replayed = replay_entries_skipping_failures(*raft_files.read_snapshot_and_entries(node / "raft"))
    assert (apps_of(replayed.fsm), replayed.failed) == (["after", "before", "between"], [])


def test_an_entry_that_cannot_be_decoded_is_named_and_skipped(tmp_path: Path) -> None:
    """Released versions wrote such entries for some requests."""
    broken = encode_entry(3, c.AssignNamespace(tenant_id="shop", namespace="No Name"))
    node = make_node(tmp_path, [*HEALTHY, *broken, *broken, *encode_deploy_entry(4, "after")])
    assert (
        "cannot apply entry 4 (AssignNamespace): Expected `str` matching" in run_admin_command("inspect", node).stderr
    )
    assert run_admin_command("skip-entry", 4, "--from", node).exit_code == 0
    replayed = replay_entries_skipping_failures(*raft_files.read_snapshot_and_entries(node / "raft"))
    assert (apps_of(replayed.fsm), replayed.failed) == (["after", "before"], [])


def test_an_entry_in_several_parts_is_skipped(tmp_path: Path) -> None:
    parts = encode_deploy_entry(3, "poison", **{f"V{number}": "x" * 10_000 for number in range(30)})
    node = make_node(tmp_path, [*HEALTHY, *parts, *encode_deploy_entry(4, "after")])
    assert len(parts) > 1
    assert run_admin_command("skip-entry", 3 + len(parts), "--from", node).exit_code == 0
    replayed = replay_entries_skipping_failures(*raft_files.read_snapshot_and_entries(node / "raft"))
    assert (apps_of(replayed.fsm), replayed.failed) == (["after", "before"], [])


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (("skip-entry", 3), "entry 3 can be applied, so it stays; the entries that fail here: 4, 6"),
        (("skip-entry", 4, 5), "entry 5 can be applied"),
        (("drop-row", "volumes", "data"), "expected one of the tables"),
        (("drop-row", "apps", "none"), "has no row 'none'; it has "),
        (("drop-row", "apps", "before", "--at", "3:9"), "entry 3 is of term 1 here"),
        (("drop-row", "apps", "before", "--at", "5:1"), "skip-entry 4"),
        (("drop-row", "apps", "before", "--at", "soon"), "expected INDEX:TERM"),
    ],
)
def test_a_refused_repair_changes_nothing(tmp_path: Path, words: tuple[object, ...], reason: str) -> None:
    node = make_node(tmp_path, LOG, committed=3)
    raft_files.inspect(node / "raft")
    before = files_of(node)
    done = run_admin_command(*words, "--from", node)
    assert (done.exit_code != 0, reason in done.stderr) == (True, True), done.output
    assert files_of(node) == before


def test_an_entry_of_a_newer_version_is_neither_skipped_nor_left_out(tmp_path: Path) -> None:
    node = make_node(tmp_path / "n1", [*HEALTHY, *encode_entry(3, c.DeleteApp("before"), feature_levels.LEVEL + 1)])
    for words in (("skip-entry", 4), ("backup", tmp_path / "backup"), ("recover", "--yes")):
        done = run_admin_command(*words, "--from", node)
        assert (done.exit_code, "upgrade this node" in done.stderr) == (1, True), done.output
    assert raft_files.inspect(node / "raft").voters == ("n1", "n2", "n3")


def test_no_snapshot_is_made_after_a_failed_entry() -> None:
    """The log would drop the later entries for it, which the state lacks."""
    fsm = StateMachine()
    for index, data in enumerate(LOG, 2):
        fsm.apply(index, data)
    with pytest.raises(ValueError, match="the state is incomplete: cannot apply entry 4"):
        fsm.freeze()()


def test_a_failing_listener_stops_neither_the_replica_nor_other_listeners() -> None:
    fsm, heard = StateMachine(), []
    fsm.add_write_listener(lambda rows: {}["missing"])
    fsm.add_write_listener(heard.append)
    for index, data in enumerate(HEALTHY, 2):
        fsm.apply(index, data)
    assert (fsm.fault, apps_of(fsm), len(heard)) == (None, ["before"], 2)


def test_a_dropped_row_leaves_logs_of_any_length_equal(tmp_path: Path) -> None:
    log = [*HEALTHY, *encode_deploy_entry(3, "bad"), *encode_deploy_entry(4, "after"), *encode_deploy_entry(5, "last")]
    first = make_node(tmp_path / "first", log, committed=4)
    shorter, behind = make_node(tmp_path / "shorter", log[:4], committed=3), make_node(tmp_path / "behind", HEALTHY)
    assert (
        f"drop-row apps bad --at 4:1 --from {first}"
        in run_admin_command("drop-row", "apps", "bad", "--from", first).stdout
    )
    for node in (shorter, shorter, behind):
        assert run_admin_command("drop-row", "apps", "bad", "--at", "4:1", "--from", node).exit_code == 0
    caught_up = replay(shorter / "raft")
    caught_up.apply(6, log[4])
    assert caught_up.fingerprint == replay(first / "raft").fingerprint
    assert apps_of(caught_up) == ["after", "before", "last"]
    assert raft_files.inspect(first / "raft").first_index == 4, "a node that is behind gets the snapshot"
    assert "bad" in apps_of(replay(first / "raft.before-drop-4"))


def test_an_interrupted_drop_is_completed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = make_node(tmp_path, [*HEALTHY, *encode_deploy_entry(3, "after")], committed=3)

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "no room")

    with monkeypatch.context() as patch:
        patch.setattr(Journal, "rewrite", full)
        assert run_admin_command("drop-row", "apps", "before", "--from", node).exit_code == 1
    again = run_admin_command("drop-row", "apps", "before", "--from", node)
    assert (again.exit_code, "--at 3:1" in again.stdout) == (0, True), again.output
    assert (apps_of(replay(node / "raft")), raft_files.inspect(node / "raft").first_index) == (["after"], 3)


def test_the_saved_copy_undoes_a_repair(tmp_path: Path) -> None:
    node = make_node(tmp_path, LOG)
    run_admin_command("skip-entry", 4, "--from", node)
    shutil.rmtree(node / "raft")
    (node / "raft.before-skip-4").rename(node / "raft")
    assert [
        entry.index
        for entry in replay_entries_skipping_failures(*raft_files.read_snapshot_and_entries(node / "raft")).failed
    ] == [4, 6]


@pytest.mark.parametrize("table", DROPPABLE_TABLES)
def test_each_droppable_row_leaves_a_consistent_state_with_all_volumes(table: str) -> None:
    image = stored.read_backup(stored.NEWEST)
    assert getattr(image.state, table)
    for key in getattr(image.state, table):
        state = snapshot.decode(b"".join(snapshot.encode(remove_row(image, table, key)))).state
        assert key not in getattr(state, table)
        assert state.volumes == image.state.volumes
        assert all((row.app, row.revision) in state.specs for row in state.tasks.values())
