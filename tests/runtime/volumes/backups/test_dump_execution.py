"""Tests database dumps and their restores, with real shell commands on the process engine."""

import gzip
import io
import random
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import zstandard
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from nacl.pwhash import argon2id

from consensus import commands as c
from consensus.log.feature_levels import compute_required_feature_level
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupRun, BackupSpec, DirectoryTarget, Dump, DumpApproval, Retention
from consensus.model.migration_record import MigrationRecords
from consensus.model.task import TaskState, TaskStatus
from consensus.model.volume import Volume
from consensus.model.volume_copies import DumpLoad
from consensus.queries.backups.undo_copies import find_dump_load, find_undo_copy
from runtime.engine.base import ContainerSpec
from runtime.node import disks
from runtime.stores.store import StoredBackup
from runtime.volumes.archives import encryption
from runtime.volumes.archives.archive import ArchiveError
from runtime.volumes.backups.dump_command_lines import build_preset_environment
from runtime.volumes.backups.dump_execution import DumpCommandRunner, StderrTail, _DumpChunks
from runtime.volumes.backups.dump_format import DumpPacker, unpack_dump, verify_dump_and_get_size
from runtime.volumes.backups.dump_restores import DumpRestores, RestoreDumpRequest
from runtime.volumes.backups.mysql_dump_inspection import inspect_mysql_dump
from runtime.volumes.backups.naming_and_retention import list_restore_candidates
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import (
    ArchiveRefused,
    BackupMissing,
    BackupStoreFailed,
    DumpFailed,
    VolumeBusy,
    VolumeStorageFull,
)
from tests.runtime.volumes.hosts import Host, World
from tests.support.migration_records import make_records
from tests.support.waiting import wait_until_async

ROWS = random.Random("rows").randbytes(700_000)


class Node:
    """A node with a running app, whose database is the file `rows`."""

    def __init__(self, host: Host, folder: Path) -> None:
        self.host, self.feed, self.folder, self.rows = host, host.world.feed, folder, folder / "rows"
        self.commands = DumpCommandRunner(host.node_id, host.engine, lambda: self.feed.state)
        self.backups = VolumeBackups(host.data, state=lambda: self.feed.state, unseal=bytes, commands=self.commands)
        self.restores = DumpRestores(
            self.backups,
            self.commands,
            host.data,
            host.provider,
            fsm=self.feed.fsm,
            proposer=host.world,
            caught_up=trio.lowlevel.checkpoint,
        )
        self.stderr, self.number, self.engine_id = StderrTail(), 0, ""

    def run_app(self, **settings: Any) -> None:
        self.host.world.place("v", "n1", **settings)
        (task,) = self.feed.state.tasks.values()
        status = TaskStatus(state=TaskState.RUNNING, engine_id=self.engine_id)
        self.feed.accepted(c.ReportTasks("n1", [c.TaskReport(task.id, status)]))

    def restart_app(self) -> None:
        """As the leader and the agent, after a failed restore has brought the old data back."""
        self.host.world.stop_apps()
        self.run_app()

    def schedule(self, command: str = "cat rows", restore: str = "cat > new; mv new rows", **more: Any) -> None:
        here = f"cd {self.folder}; "
        dump = Dump(app="app-v", command=here + command, restore_command=here + restore)
        spec = BackupSpec(name="s", volume="v", schedule="@daily", target=DirectoryTarget(path=str(self.folder)))
        write = c.UpdateBackupSchedule if self.feed.state.backup_schedules else c.CreateBackupSchedule
        self.feed.accepted(write(replace(spec, **{"dump": dump, "keep": Retention(count=1), **more})))

    async def make(self) -> str:
        self.number += 1
        run = BackupRun(number=self.number, node_id="n1", started_at_s=1.8e9 + self.number)
        return (await self.backups.make(self.feed.state.backup_schedules["s"], run, self.stderr)).stored

    async def restore(self, name: str) -> int:
        request = RestoreDumpRequest(schedule="s", backup=name, volume="v", app="app-v")
        return (await self.restores.restore(request)).size_bytes

    def list_files(self) -> list[str]:
        return sorted(path.name for path in (self.folder / "s").iterdir())


@pytest.fixture
async def node(tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr(encryption, "OPERATIONS", argon2id.OPSLIMIT_MIN)
    monkeypatch.setattr(encryption, "MEMORY_BYTES", argon2id.MEMLIMIT_MIN)
    world = World(tmp_path)
    node = Node(world.join("n1"), tmp_path)
    world.feed.accepted(c.CreateVolume(Volume(name="v", created_at_s=1.0, node_id="n1")))
    await node.host.mount("v")
    engine = node.host.engine
    node.engine_id = await engine.create(ContainerSpec(name="db", image="busybox", command=("sleep", "600")))
    await engine.start(node.engine_id)
    node.run_app()
    node.rows.write_bytes(ROWS)
    nursery.start_soon(node.restores.run)
    try:
        yield node
    finally:
        with trio.CancelScope(shield=True):
            await engine.remove(node.engine_id, force=True)


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"compression": "gzip", "passphrase_sealed": b"horse"}])
async def test_a_dump_is_restored_and_the_last_earlier_dump_is_kept(node: Node, more: dict[str, Any]) -> None:
    node.schedule(**more)
    await node.make()
    good = await node.make()
    node.rows.write_bytes(b"other")
    assert (await node.restore(good), node.rows.read_bytes()) == (len(ROWS), ROWS)
    later = [await node.make() for _ in range(2)]
    assert node.list_files() == [good, later[1]]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("cat rows; seq 5000 >&2; printf 'no\\033space' >&2; exit 3", r"status 3: \d+ \| .* 5000 \| no space$"),
        ("echo nothing to do >&2", "produced no output: nothing to do$"),
        ("cat missing | gzip", "status 1: cat: .*missing"),
        ("false; cat rows", "status 1$"),
        ("cat rows; kill -9 $$", "status 137"),
        ("cat rows; kill -9 $PPID", "status 137"),
    ],
)
async def test_a_failed_dump_is_not_stored(node: Node, command: str, error: str) -> None:
    node.schedule()
    good = await node.make()
    node.schedule(command)
    with pytest.raises(DumpFailed) as caught:
        await node.make()
    assert re.search(error, node.stderr.append_to_error(str(caught.value)))
    assert node.list_files() == [good]


async def test_a_cancelled_dump_is_not_stored_and_a_running_dump_blocks_restores(node: Node) -> None:
    node.schedule()
    good = await node.make()
    node.schedule("cat rows; touch begun; sleep 600")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.make)
        await wait_until_async(trio.Path(node.folder / "begun").exists, 30)
        with pytest.raises(VolumeBusy):
            await node.restore(good)
        nursery.cancel_scope.cancel()
    assert node.list_files() == [good]


async def test_a_restore_reports_the_status_and_stderr(node: Node) -> None:
    node.schedule(restore="echo no such table >&2; exit 4")
    with pytest.raises(DumpFailed, match=r"status 4: no such table\. "):
        await node.restore(await node.make())
    node.restart_app()
    node.schedule(restore="true")
    with pytest.raises(DumpFailed, match="before it read the whole dump"):
        await node.restore(await node.make())


@pytest.mark.parametrize("more", [{}, {"compression": "gzip"}, {"passphrase_sealed": b"horse"}])
async def test_a_damaged_dump_starts_no_command(node: Node, more: dict[str, Any]) -> None:
    node.schedule(restore="touch started", **more)
    path = node.folder / "s" / await node.make()
    whole = path.read_bytes()
    for damaged in (whole[:-1], whole[:-9] + bytes([whole[-9] ^ 1]) + whole[-8:], whole[:21], b""):
        path.write_bytes(damaged)
        with pytest.raises(ArchiveRefused):
            await node.restore(path.name)
    assert not (node.folder / "started").exists()


async def test_the_restore_command_gets_no_eof_if_the_backup_store_fails(node: Node, monkeypatch: Any) -> None:
    node.schedule()
    name, read, reads = await node.make(), node.backups.read, []

    class Breaking:
        def __init__(self, pieces: AsyncIterator[bytes]) -> None:
            self.pieces = pieces

        async def __anext__(self) -> bytes:
            reads.append(None)
            if len(reads) == 7:
                await wait_until_async(trio.Path(node.folder / "new").exists, 30)
                raise BackupStoreFailed("the bucket is gone")
            return await anext(self.pieces)

    @asynccontextmanager
    async def break_second_read(schedule: str, backup: str) -> AsyncIterator[Breaking]:
        async with read(schedule, backup) as pieces:
            yield Breaking(pieces)

    monkeypatch.setattr(node.backups, "read", break_second_read)
    node.rows.write_bytes(b"other")
    with pytest.raises(BackupStoreFailed):
        await node.restore(name)
    assert node.rows.read_bytes() == b"other"


async def test_a_restore_continues_after_its_client_disconnects(node: Node) -> None:
    node.schedule(restore="cat > new; until [ -e go ]; do sleep 0.05; done; mv new restored")
    name = await node.make()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.restore, name)
        await wait_until_async(trio.Path(node.folder / "new").exists, 30)
        nursery.cancel_scope.cancel()
    (node.folder / "go").touch()
    await wait_until_async(trio.Path(node.folder / "restored").exists, 30)
    assert (node.folder / "restored").read_bytes() == ROWS


async def test_dumps_and_archives_are_stored_separately(node: Node) -> None:
    node.schedule(dump=None)
    archive = await node.make()
    node.schedule("tar -c rows", "touch started")
    dump = await node.make()
    assert node.list_files() == [archive, dump]
    with pytest.raises(DumpFailed, match="differ from those that created"):
        await node.restore(archive)
    with pytest.raises(ArchiveRefused, match="is a dump"):
        await node.backups.restore("s", dump, "v")

    first, second, spare = (node.folder / "s" / name for name in (archive, dump, "spare"))
    for source, target in ((first, spare), (second, first), (spare, second)):
        source.rename(target)
    with pytest.raises(ArchiveRefused, match="not a dump"):
        await node.restore(dump)
    with pytest.raises(ArchiveRefused, match="this is a dump"):
        await node.backups.restore("s", archive, "v")
    assert not (node.folder / "started").exists()


async def test_a_dump_does_not_run_in_an_app_that_has_gained_privileges(node: Node) -> None:
    node.schedule("touch started; cat rows", "touch started", approval=DumpApproval(powers=["cap_add NET_ADMIN"]))
    node.host.world.stop_apps()
    with pytest.raises(DumpFailed, match="no running replica"):
        await node.make()
    node.run_app(cap_add=["NET_ADMIN"])
    name = await node.make()
    (node.folder / "started").unlink()
    node.host.world.stop_apps()
    node.run_app(cap_add=["NET_ADMIN", "SYS_ADMIN"])
    for attempt in (node.make, lambda: node.restore(name)):
        with pytest.raises(DumpFailed, match=r"more access .*\(cap_add SYS_ADMIN\).* --approve"):
            await attempt()
    assert not (node.folder / "started").exists()


async def test_commands_of_a_member_do_not_run_on_the_process_engine(node: Node) -> None:
    node.schedule(approval=DumpApproval(confined=True))
    await node.make()
    facts = replace(node.feed.state.nodes["n1"].facts, engine="process")
    node.feed.accepted(c.StartNode("n1", boot_id="again", facts=facts))
    with pytest.raises(DumpFailed, match="process engine"):
        await node.make()


def test_dumps_are_not_sent_to_older_nodes() -> None:
    spec = BackupSpec(name="s", volume="v", schedule="@daily", target=DirectoryTarget(path="/b"))
    for write in (c.CreateBackupSchedule, c.UpdateBackupSchedule):
        assert [
            compute_required_feature_level(write(each)) for each in (spec, replace(spec, dump=Dump(preset="redis")))
        ] == [
            2,
            4,
        ]


class FakeCommand:
    """A command that prints `pieces`, and exits with status 0."""

    def __init__(self, pieces: list[bytes]) -> None:
        self.pieces = pieces

    async def receive(self) -> tuple[str, bytes]:
        return "stdout", self.pieces.pop(0) if self.pieces else b""

    async def send(self, data: bytes) -> None:
        assert not self.pieces, "the command must stay until all was read"

    async def exit_code(self) -> int:
        return 0


@pytest.mark.parametrize("size", [1, 262_144 - 5, 262_144, 262_144 + 5])
@pytest.mark.parametrize("cut", [1, 7, 15])
async def test_output_is_complete_only_with_its_end_marker(size: int, cut: int) -> None:
    """Docker reports success for a command whose last output it has dropped."""
    mark, rows = b"0123456789abcdef", ROWS[:size]

    async def store(*pieces: bytes) -> bytes:
        stored = [piece async for piece in _DumpChunks(FakeCommand(list(pieces)), mark, "zstd", StderrTail())]
        return b"".join(unpack_dump(io.BytesIO(b"".join(stored))))

    assert await store(rows + mark[:cut], mark[cut:]) == rows
    with pytest.raises(DumpFailed, match="truncated"):
        await store(rows + mark[:cut])


@pytest.mark.slow
@given(st.lists(st.binary(max_size=50), max_size=4), st.sampled_from(["zstd", "gzip"]))
def test_standard_tools_read_a_dump_and_a_truncated_dump_is_rejected(pieces: list[bytes], compression: Any) -> None:
    packer = DumpPacker(compression)
    stored = b"".join(packer.pack(piece, is_last=False) for piece in pieces) + packer.pack(b"end", is_last=True)
    zstd = zstandard.ZstdDecompressor().stream_reader(stored, read_across_frames=True)
    assert (gzip.decompress(stored) if compression == "gzip" else zstd.read()) == b"".join(pieces) + b"end"
    for length in range(len(stored)):
        with pytest.raises(ArchiveError):
            verify_dump_and_get_size(io.BytesIO(stored[:length]))


def test_the_dump_of_an_emptied_database_is_not_restored_automatically() -> None:
    def stored(number: int, line: str, size: int, kind: str = "redis.dump") -> StoredBackup:
        return StoredBackup(f"v-20270115T080001Z-{number}.{line * 10}.{kind}.zst", size)

    empty, full, older, files = stored(9, "b", 90), stored(3, "a", 500), stored(2, "a", 900), stored(10, "b", 1, "tar")
    assert list_restore_candidates([files, empty, stored(8, "b", 90), full, older], "redis") == [empty, full]
    assert [list_restore_candidates([empty, full], "redis", line * 10) for line in "ab"] == [[empty, full], [empty]]
    assert list_restore_candidates([full, older], "redis") == [full]
    assert list_restore_candidates([stored(9, "b", 600), full], "redis") == [stored(9, "b", 600)]
    assert (list_restore_candidates([empty, files], ""), list_restore_candidates([empty, files], "mysql")) == (
        [files],
        [],
    )


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["dump", "archive", "incremental"])
@pytest.mark.parametrize("attempts", [1, 2])
async def test_an_empty_volumes_backup_is_never_preferred_to_a_backup_of_the_lost_data(
    node: Node, kind: str, attempts: int
) -> None:
    """The last incremental backup of the lost data adds less than the first of the empty volume."""
    node.schedule(**({} if kind == "dump" else {"dump": None, "incremental": kind == "incremental"}))

    async def back_up(data: bytes) -> str:
        for path in (node.rows, await node.host.mount("v") / "file"):
            path.write_bytes(data)
        return [await node.make() for _ in range(2)][-1]

    async def list_names() -> list[str]:
        return [
            each.name for each in list_restore_candidates(await node.backups.stored("s"), "custom" * (kind == "dump"))
        ]

    lost = await back_up(ROWS)
    assert await list_names() == [lost]
    for attempt in range(1, attempts + 1):
        await node.host.provider.confirm_copy_is_live("v", await node.host.provider.existing("v"), None)
        empty = await back_up(ROWS[: attempt * 5000])
    assert await list_names() == [empty, lost]


@pytest.mark.parametrize(
    ("command", "found"),
    [
        (["redis-server", "/etc/redis.conf", "--port", "7000"], {"CONFIG": "/etc/redis.conf", "PORT": "7000"}),
        (["--requirepass", "it's --odd"], {"PASSWORD": "it's --odd"}),
        (["redis-server", "--requirepass secret"], {"PASSWORD": "secret"}),
        (["sh", "-ec", "redis-server --requirepass ${PW:?}"], {"PASSWORD": "${PW:?}", "VARIABLE": "PW"}),
        (["sh", "-c", 'redis-server --requirepass "$(cat /run/pw)"'], {"PASSWORD": "", "PASSWORD_FILE": "/run/pw"}),
        (["sh", "-c", "redis-server --requirepass 'x; reboot"], {}),
    ],
)
def test_redis_settings_are_parsed_from_its_command_line(command: list[str], found: dict[str, str]) -> None:
    env = build_preset_environment("redis", AppSpec(name="a", image="redis", command=command))
    assert env == {f"HIVEMIND_REDIS_{name}": value for name, value in found.items()}


def test_a_dump_error_is_not_masked_by_the_next_statement() -> None:
    stderr = StderrTail()
    stderr.add(b"pg_dump: error: query failed: FATAL:  terminating connection\npg_dump: detail: Query was: ")
    stderr.add(b"SELECT a, b\nFROM pg_catalog.pg_class\n" * 200)
    assert stderr.append_to_error("failed") == "failed: pg_dump: error: query failed: FATAL:  terminating connection"


MYSQL = b"""-- MariaDB dump
CREATE DATABASE /*!32312 IF NOT EXISTS*/ `my ``shop` /*!40100 DEFAULT CHARACTER SET utf8mb4 */;
INSERT INTO `notes` VALUES ('\\nCREATE DATABASE `no` DEFINER=`nobody`@`%` TRIGGER');
/*!50013 DEFINER=`clerk`@`%` SQL SECURITY DEFINER */
/*!50003 CREATE*/ /*!50017 DEFINER=`root`@`localhost`*/ /*!50003 TRIGGER noted BEFORE INSERT ON orders */;;
"""


@pytest.mark.slow
@given(st.integers(1, len(MYSQL)))
def test_mysql_dump_contents_are_detected_in_any_chunking(size: int) -> None:
    found = inspect_mysql_dump(MYSQL[at : at + size] for at in range(0, len(MYSQL), size))
    wanted = {"DATABASES": "`my ``shop`", "DEFINERS": "clerk\nroot", "PROGRAMS": "yes"}
    assert found == (len(MYSQL), {f"HIVEMIND_DUMP_{name}": value for name, value in wanted.items()})


async def load_into_volume(node: Node, restore: str) -> tuple[str, Path]:
    """Make a dump, and give the volume the row `today`. `restore` runs in the volume."""
    data = await node.host.mount("v")
    node.schedule(restore=f"cd {data}; {restore}")
    name = await node.make()
    (data / "today").touch()
    return name, data


async def test_a_restore_is_undone(node: Node) -> None:
    name, _ = await load_into_volume(node, "rm today; cat > yesterday")
    await node.restore(name)
    assert await node.host.rows("v") == {"yesterday"}
    (kept,) = node.feed.state.kept_copies
    node.feed.accepted(c.UndoVolume("v", kept))
    assert await node.host.rows("v") == {"today"}
    assert not any(task.wanted for task in node.feed.state.tasks.values()), "its app restarts"


async def test_a_restore_that_fails_halfway_restores_the_old_data(node: Node) -> None:
    name, _ = await load_into_volume(node, "rm today; touch half; exit 1")
    with pytest.raises(DumpFailed, match="was rolled back to its previous data"):
        await node.restore(name)
    assert await node.host.rows("v") == {"today"}
    assert find_undo_copy(node.feed.state, node.feed.state.volumes["v"]) is None, "no undo leads to the half"


async def test_without_space_a_restore_warns_and_is_refused_only_on_request(node: Node, monkeypatch: Any) -> None:
    name, _ = await load_into_volume(node, "rm today; cat > yesterday; [ ! -e fail ]")
    monkeypatch.setattr(disks, "measure_disk", lambda path: disks.DiskSpace(1 << 30, 1 << 20))
    request = RestoreDumpRequest(schedule="s", backup=name, volume="v", app="app-v")
    with pytest.raises(VolumeStorageFull, match="nothing was changed"):
        await node.restores.restore(replace(request, require_undo=True))
    assert await node.host.rows("v") == {"today"}
    assert "was not kept" in (await node.restores.restore(request)).remark
    with pytest.raises(DumpFailed, match="only part"):
        await node.restores.restore(request)
    assert "restore-failed.v" in node.feed.state.alerts


async def test_the_next_daemon_cleans_up_a_restore_interrupted_by_a_kill(node: Node) -> None:
    data, provider = await node.host.mount("v"), node.host.provider
    (data / "today").touch()
    load = DumpLoad(backup="b", app="app-v", undo_id=await node.host.data.keep("v", "the restore of b"))
    (data / "today").rename(data / "half")
    await provider.confirm_copy_is_live("v", await provider.ensure_engine_volume("v"), load)

    async def has_ended() -> bool:
        return find_dump_load(node.feed.state, node.feed.state.volumes["v"]) is None

    await wait_until_async(has_ended, 30)
    assert await node.host.rows("v") == {"today"}


async def test_a_backup_is_verified_and_a_damaged_or_missing_one_is_reported(node: Node) -> None:
    with_dump = {"passphrase_sealed": b"horse"}
    for more in (with_dump, {"dump": None}):
        node.schedule(**more)
        path = node.folder / "s" / await node.make()
        assert (await node.backups.verify("s")).name == path.name
        path.write_bytes(path.read_bytes()[:-1])
        with pytest.raises(ArchiveRefused, match=f"{path.name} is damaged"):
            await node.backups.verify("s")
    node.feed.accepted(c.TriggerBackup("s"), c.EndBackup("s", 1, stored="deleted-by-hand"))
    with pytest.raises(BackupMissing, match=r"deleted-by-hand.* is not in the target"):
        await node.backups.verify("s")


async def test_a_backup_that_was_replaced_by_one_of_another_size_is_refused(node: Node) -> None:
    node.schedule()
    name = await node.make()
    size = (node.folder / "s" / name).stat().st_size
    node.feed.accepted(c.TriggerBackup("s"), c.EndBackup("s", 1, stored=name, size_bytes=size + 1))
    with pytest.raises(ArchiveRefused, match=f"was replaced: it has {size} bytes"):
        await node.backups.verify("s")
    with pytest.raises(ArchiveRefused, match="was replaced"):
        await node.restore(name)


async def test_backups_after_a_state_rollback_do_not_evict_newer_ones(node: Node) -> None:
    node.schedule()
    newer = [await node.make() for _ in range(3)][-1]
    run = BackupRun(number=2, node_id="n1", started_at_s=1.9e9)
    made = await node.backups.make(node.feed.state.backup_schedules["s"], run)
    assert (made.stored_number, node.list_files()) == (4, [newer, made.stored])
    assert newer in node.feed.state.alerts["disk-reverted.n1"].message


async def give_records(node: Node, records: MigrationRecords) -> None:
    copy = await node.host.data.find_accessible_copy("v")
    node.feed.accepted(c.RenewCopy("v", "n1", copy.name, DumpLoad(backup="b", app="app-v")))
    node.feed.accepted(c.EndDumpLoad("v", "n1", copy.name, True, records))


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"passphrase_sealed": b"horse"}])
async def test_a_dump_carries_the_migration_records(node: Node, more: dict[str, Any]) -> None:
    node.schedule(**more)
    without = await node.make()
    await give_records(node, make_records(1))
    expired = await node.make()
    name = await node.make()
    assert node.list_files() == [without, name, f"{name}.migrations"], expired
    assert [each.name for each in await node.backups.stored("s")] == [name, without]
    sidecar = node.folder / "s" / f"{name}.migrations"
    assert (b"migrate" in sidecar.read_bytes()) == (not more)

    for backup, is_damaged, expected in ((name, False, make_records(1)), (without, False, ()), (name, True, ())):
        await give_records(node, make_records(1, 2))
        if is_damaged:
            sidecar.write_bytes(sidecar.read_bytes()[:-1])
        await node.restore(backup)
        assert node.feed.state.volumes["v"].migrations == expected


@pytest.mark.slow
async def test_a_failed_load_leaves_the_migration_records_of_the_previous_data(node: Node) -> None:
    node.schedule(restore="exit 1")
    await give_records(node, make_records(1))
    name = await node.make()
    await give_records(node, make_records(1, 2))
    with pytest.raises(DumpFailed, match="rolled back"):
        await node.restore(name)
    assert node.feed.state.volumes["v"].migrations == make_records(1, 2)
