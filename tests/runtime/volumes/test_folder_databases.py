"""Tests that a folder sync changes a live database only on explicit request, and that each sync can be undone."""

import errno
import os
import random
import shutil
import sqlite3
from contextlib import closing

import pytest

from consensus import commands as c
from consensus.model.volume import Volume
from runtime import labels
from runtime.engine.base import ContainerState
from runtime.volumes.pool import btrfs
from runtime.volumes.results import VolumeBusy, VolumeStorageFull
from runtime.volumes.sync import folder_sync, folder_undo
from runtime.volumes.sync.folder_plan import ROOT
from runtime.volumes.sync.last_sync_record import write_sync_record
from runtime.volumes.undo import folder_guard
from tests.runtime.volumes.hosts import World
from tests.runtime.volumes.sync.test_folder_sync import Pair, read, write


@pytest.fixture(autouse=True)
def no_flushes(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    monkeypatch.setattr(btrfs, "sync", lambda path: None)


@pytest.fixture
async def host(tmp_path):
    world = World(tmp_path)
    host = world.join("a")
    world.feed.accepted(c.CreateVolume(Volume(name="v", created_at_s=1.0)))
    world.place("v", "a")
    await host.mount("v")
    return host


class Database:
    """A real SQLite database, in the project's folder or in the volume."""

    def __init__(self, path, mode):
        self.path, self.mode, self.connection = path, mode, None

    def connect(self):
        if self.connection is None:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            self.connection = sqlite3.connect(self.path, isolation_level=None)
            self.connection.executescript(
                f"pragma synchronous=off; pragma journal_mode={self.mode}; create table if not exists t(x, padding)"
            )
        return self.connection

    def insert(self, row, ending):
        """`ending`: the process closes the database, keeps it open, or is killed after or within a transaction."""
        self.connect().execute("insert into t values (?, zeroblob(9000))", [row])
        if ending == "interrupted":
            self.connection.executescript(
                "pragma cache_size=1; begin; insert into t values ('lost', randomblob(99000))"
            )
        if ending == "closed":
            self.close()
        elif ending != "open":
            self.kill()

    def close(self):
        if self.connection is not None:
            self.connection.close()
            self.connection = None

    def kill(self):
        files = self.read_files()
        self.close()
        self.delete()
        for name, content in files.items():
            self.path.with_name(name).write_bytes(content)

    def delete(self):
        self.close()
        for name in self.read_files():
            self.path.with_name(name).unlink()

    def read_files(self):
        return {path.name: path.read_bytes() for path in self.path.parent.glob(f"{self.path.name}*")}

    def read_rows(self, scratch):
        """Recover a copy, so that the files stay as they are. None if there is no database."""
        if not self.path.exists():
            return None
        scratch.mkdir()
        try:
            for name, content in self.read_files().items():
                (scratch / name).write_bytes(content)
            with closing(sqlite3.connect(scratch / self.path.name)) as connection:
                connection.execute("pragma synchronous=off")
                assert connection.execute("pragma integrity_check").fetchall() == [("ok",)]
                return [row for (row,) in connection.execute("select x from t")]
        finally:
            shutil.rmtree(scratch)


ENDINGS = ["closed", "open", "killed", "interrupted"]
STEPS = [*["local", "production", "deploy"] * 3, "delete", "download", "restart", "keep", "parent", "named", "undo"]


async def run_sequence(host, top, seed):
    rng, local, volume, scratch = random.Random(seed), top / "local", await host.mount("v"), top / "scratch"
    name = rng.choice(["app.db", "store", "var/lib/site.v1.data"])
    mine, theirs = (Database(each / name, rng.choice(["wal", "wal", "delete", "persist"])) for each in (local, volume))
    write(local, {"code.py": "0"})
    if rng.random() < 0.7:
        mine.insert("seed", rng.choice(ENDINGS))
    await host.sync("v", local)
    rows, is_written = mine.read_rows(scratch), False
    for number in range(14):
        step = rng.choice(STEPS)
        if step == "local":
            mine.insert(f"local {number}", rng.choice(ENDINGS))
        elif step == "production":
            theirs.insert(f"order {number}", rng.choice(ENDINGS))
            rows, is_written = [*(rows or ()), f"order {number}"], True
        elif step == "restart":
            rng.choice([theirs.close, theirs.kill] if theirs.connection else [theirs.close])()
        elif step in ("delete", "download"):
            mine.delete()
            for file, content in theirs.read_files().items() if step == "download" else ():
                mine.path.parent.mkdir(parents=True, exist_ok=True)
                mine.path.with_name(file).write_bytes(content)
        else:
            is_named = step in ("named", "undo")
            choices = {"keep": {"keep": [""]}, "parent": {"overwrite": ["", ROOT, "var"] * is_written}}
            if is_named:
                theirs.kill()
            before, code = theirs.read_files(), (volume / "code.py").read_text()
            write(local, {"code.py": f"step {number}"})
            report = await host.sync("v", local, **({"overwrite": [name]} if is_named else choices.get(step, {})))
            assert (report.conflicts, (volume / "code.py").read_text()) == ([], f"step {number}")
            is_changed = theirs.read_files() != before
            if is_written and not report.replaced_databases:
                assert not is_changed
            if report.replaced_databases or is_changed:
                assert theirs.read_files() == mine.read_files()
            elif not is_written and mine.path.exists():
                assert theirs.read_rows(scratch) == mine.read_rows(scratch)
            assert is_named or not report.replaced_databases
            # A file that only the volume has from now on counts as its containers'.
            is_written |= step == "keep" and theirs.read_files() != mine.read_files()
            if step == "undo":
                if is_changed:
                    theirs.insert("after the deploy", "killed")
                later = theirs.read_files()
                for files in (before, later, before):
                    await host.undo_sync("v")
                    assert theirs.read_files() == files
                assert (volume / "code.py").read_text() == code
            elif is_changed or report.replaced_databases:
                rows, is_written = mine.read_rows(scratch), False
        assert theirs.read_rows(scratch) == rows, (number, step)
    mine.close()
    theirs.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
async def test_random_writes_to_sqlite_on_both_sides_never_corrupt_it(host, tmp_path, seed):
    await run_sequence(host, tmp_path, seed)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(8, 300))
async def test_many_random_writes_to_sqlite_never_corrupt_it(host, tmp_path, seed):
    await run_sequence(host, tmp_path, seed)


@pytest.mark.parametrize(("production", "local"), [("closed", "killed"), ("open", "closed"), ("killed", "closed")])
def test_neither_a_local_wal_nor_a_local_main_file_reaches_production(tmp_path, production, local):
    pair = Pair(tmp_path, {"config.ini": "one"})
    mine, theirs = Database(pair.local / "app.db", "wal"), Database(pair.volume / "app.db", "wal")
    mine.insert("seed", "closed")
    pair.sync()
    theirs.insert("order", production)
    mine.insert("test", local)
    write(pair.local, {"config.ini": "two"})
    planned, report = pair.sync(dry_run=True), pair.sync()
    files = ["app.db-shm", "app.db-wal"] if local == "killed" else ["app.db"]
    assert [(each.path, each.kind, each.files) for each in planned.skipped_databases] == [("app.db", "SQLite", files)]
    assert (report.copied, report.kept) == (["config.ini"], "skipped the live database app.db")
    assert theirs.read_rows(tmp_path / "scratch") == ["seed", "order"]
    assert not pair.sync().up_to_date, "an older client sends the sync that says what is skipped"
    pair.sync(keep=["app.db"])
    assert pair.sync().up_to_date
    theirs.close()


def test_an_open_database_counts_as_live_even_without_writes(tmp_path):
    pair = Pair(tmp_path, {"code": "x"})
    mine, theirs = Database(pair.local / "db", "delete"), Database(pair.volume / "db", "delete")
    mine.insert("seed", "closed")
    pair.sync()
    mine.insert("more", "closed")
    theirs.connect()
    assert pair.sync().skipped_databases
    theirs.close()
    with closing(sqlite3.connect(f"file:{theirs.path}?mode=ro", uri=True)) as reader:
        reader.execute("select * from t")
        assert pair.sync().copied == ["db"]


def test_the_wal_of_a_singly_mounted_file_is_not_visible(tmp_path):
    pair = Pair(tmp_path, {"app.db": ""}, parts=frozenset({"app.db"}))
    mine = Database(pair.local / "app.db", "wal")
    mine.insert("seed", "closed")
    assert pair.sync().copied == ["app.db"]
    mine.insert("more", "closed")
    assert pair.sync().skipped_databases


def make_magic_header(offset, text):
    return "\0" * offset + text


LAYOUTS = {
    # The files of the first copy, and one that only a local run creates.
    "postgres": (["PG_VERSION", "base/1/PG_VERSION", "base/1/1259", "postgresql.auto.conf"], "pg_wal/0002"),
    "mariadb": (["ibdata1", "shop/orders.ibd", "auto.cnf"], "shop/tests.frm"),
    "mongodb": (["WiredTiger", "collection-0.wt"], "journal/WiredTigerLog.0000000002"),
    "redis": (["dump.rdb"], "appendonlydir/appendonly.aof.1.incr.aof"),
    "redis-aof": (["appendonly.aof.manifest", "appendonly.aof.1.incr.aof"], "appendonly.aof.2.base.rdb"),
    "leveldb": (["CURRENT", "MANIFEST-000002", "000003.log"], "000005.ldb"),
    "rocksdb": (["CURRENT", "MANIFEST-000005", "IDENTITY", "000004.log"], "OPTIONS-000009"),
    "badger": (["MANIFEST", "KEYREGISTRY", "000001.vlog"], "00001.mem"),
    "lmdb": (["data.mdb"], "lock.mdb"),
    "lucene": (["segments_1", "_0.si"], "segments_2"),
    "prometheus": (["wal/00000000", "chunks_head/000001"], "01HZX/meta.json"),
    "h2": (["a+b.mv.db"], "a+b.trace.db"),
    "hsqldb": (["app.script", "app.properties"], "app.log"),
    "duckdb": (["stats"], "stats.wal"),
    "encrypted": (["vault"], "vault-wal"),
    "by-name": (["my.db"], "my.db.lock"),
}


@pytest.mark.slow
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(("top", "has_base"), [("", True), ("var/db/", True), ("var/db/", False)])
def test_no_file_of_a_live_database_is_added_replaced_or_deleted(tmp_path, layout, top, has_base):
    names, added = [top + name for name in LAYOUTS[layout][0]], top + LAYOUTS[layout][1]
    seed = make_magic_header(8, "DUCK") if layout == "duckdb" else "\0seed"
    pair, config = Pair(tmp_path, {**dict.fromkeys(names, seed), top + "server.conf": "one"}), top + "server.conf"
    write(pair.volume, {names[-1]: seed + "orders"})
    before = read(pair.volume)
    if has_base:
        write(pair.local, {config: "two"})
        before[config] = "two"
    else:
        write_sync_record(pair.volume, None)
    for edit in ({added: "\0local"}, {names[0]: seed + "local"}, {names[-1]: None}):
        write(pair.local, edit)
        report = pair.sync(overwrite=["", "var"])
        assert (len(report.skipped_databases), report.conflicts, report.left) == (1, [], [])
        assert read(pair.volume) == before
    assert pair.sync(overwrite=[report.skipped_databases[0].path or ROOT]).replaced_databases
    assert read(pair.volume) == read(pair.local)
    assert pair.sync().up_to_date


@pytest.mark.parametrize("head", [b"\0" * 16 + bytes.fromhex("edda0ced"), b"\0" * 16 + bytes.fromhex("dec0efbe")])
def test_bbolt_and_lmdb_files_are_recognised_under_any_name(tmp_path, head):
    pair = Pair(tmp_path, {"state": "", "code": "one"})
    (pair.volume / "state").write_bytes(head)
    write(pair.local, {"state": "mine", "code": "two"})
    report = pair.sync(overwrite=[""])
    assert (report.copied, [each.path for each in report.skipped_databases]) == (["code"], ["state"])


def test_overwriting_configuration_in_a_data_directory_leaves_the_data(tmp_path):
    pair = Pair(tmp_path, {"PG_VERSION": "17", "pg_hba.conf": "one", "conf.d/a.conf": "one", "base/1": "seed"})
    write(pair.volume, {"pg_hba.conf": "theirs", "base/1": "orders"})
    write(pair.local, {"pg_hba.conf": "two", "conf.d/a.conf": "two", "base/1": "test"})
    assert pair.sync(overwrite=["pg_hba.conf", "conf.d"]).copied == ["conf.d/a.conf", "pg_hba.conf"]
    assert read(pair.volume)["base/1"] == "orders"


def test_a_link_does_not_replace_the_directory_above_a_database(tmp_path):
    pair = Pair(tmp_path, {"var/readme": "x"})
    write(pair.volume, {"var/lib/PG_VERSION": "17"})
    write(pair.local, {"var": tmp_path})
    assert pair.sync(overwrite=["var"]).skipped_databases[0].files == ["var"]
    assert read(pair.volume)["var/lib/PG_VERSION"] == "17"


def test_text_files_with_the_names_of_databases_are_synced_as_code(tmp_path):
    files = ["example.com.db", "travel", "travel-journal", "yarn", "yarn.lock", "wal/a.go", "snap/a.go"]
    pair = Pair(tmp_path, dict.fromkeys(files, "one"))
    write(pair.volume, {"travel": "theirs", "yarn": "theirs", "example.com.db.lock": "1", "wal/a.o": "x"})
    edited = sorted(set(files) - {"travel", "yarn"})
    write(pair.local, dict.fromkeys(edited, "two"))
    assert pair.sync().copied == edited


@pytest.mark.needs("root")
def test_added_files_of_a_replaced_database_get_its_owner(tmp_path):
    pair = Pair(tmp_path, {"app.db": "\0seed"})
    write(pair.volume, {"app.db": "\0orders"})
    os.chown(pair.volume / "app.db", 33, 33)
    write(pair.local, {"app.db-wal": "\0"})
    pair.sync(overwrite=["app.db-wal"])
    assert {path.stat().st_uid for path in pair.volume.iterdir()} == {33}


async def test_a_container_that_opens_an_idle_database_during_the_sync_keeps_it(host, tmp_path, monkeypatch):
    local, volume, keep = tmp_path / "local", await host.mount("v"), folder_undo.write_undo_copy
    write(local, {"app.db": "\0seed"})
    await host.sync("v", local)

    def open_first(*arguments):
        keep(*arguments)
        write(volume, {"app.db-wal": "\0orders"})

    monkeypatch.setattr(folder_undo, "write_undo_copy", open_first)
    write(local, {"app.db": "\0mine"})
    with pytest.raises(VolumeBusy, match="has just opened the database"):
        await host.sync("v", local)
    assert read(volume) == {"app.db": "\0seed", "app.db-wal": "\0orders"}


@pytest.mark.parametrize("writer", ["stops", "hangs", "foreign"])
async def test_a_database_is_replaced_only_after_its_writers_have_stopped(host, tmp_path, monkeypatch, writer):
    local, volume, world = tmp_path / "local", await host.mount("v"), host.world
    write(volume, {"app.db": "\0orders"})
    write(local, {"app.db": "\0mine"})
    (task_id,) = world.state.tasks
    own = {} if writer == "foreign" else {**labels.make_node_ownership_labels("c1", "a"), labels.TASK: task_id}
    writes = frozenset({(await host.provider.ensure_engine_volume("v")).name})
    running = [
        ContainerState(
            engine_id="1", name="web", image="i", labels=own, status="running", created_at_s=0, writes=writes
        )
    ]

    async def list_containers(wanted):
        with pytest.raises(VolumeBusy, match="waits for volume"):
            await host.mount("v")
        if running and writer == "stops" and not world.state.tasks[task_id].wanted:
            write(volume, {"app.db-wal": "\0the last order"})
            running.clear()
        return running

    monkeypatch.setattr(host.engine, "list", list_containers)
    if writer == "stops":
        await host.sync("v", local, overwrite=["app.db"])
        assert read(volume) == {"app.db": "\0mine"}
        await host.undo_sync("v")
        assert read(volume) == {"app.db": "\0orders", "app.db-wal": "\0the last order"}
    else:
        monkeypatch.setattr(
            folder_guard.VolumeSyncGuard, "_compute_stop_timeout_s", lambda *_: -folder_guard.STOP_MARGIN_S
        )
        with pytest.raises(VolumeBusy, match="do not stop" if writer == "hangs" else "does not manage"):
            await host.sync("v", local, overwrite=["app.db"])
        assert read(await host.mount("v")) == {"app.db": "\0orders"}


@pytest.mark.parametrize("is_crash", [False, True])
@pytest.mark.parametrize("successes", range(3))
async def test_a_replacement_that_fails_midway_is_rolled_back(host, tmp_path, monkeypatch, successes, is_crash):
    local, volume, create = tmp_path / "local", await host.mount("v"), folder_sync._create_entry
    write(local, {"CURRENT": "seed", "MANIFEST-1": "seed"})
    await host.sync("v", local)
    write(volume, {"CURRENT": "orders", "3.log": "orders"})
    write(local, {"2.log": "mine"})
    before, calls = read(volume), iter(range(100))

    def fill_disk(*arguments):
        if next(calls) == successes:
            raise OSError(errno.ENOSPC, "full")
        create(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(folder_sync, "_create_entry", fill_disk)
        if is_crash:
            patch.setattr(folder_undo, "_roll_back_from_journal", lambda directory: None)
        with pytest.raises(VolumeStorageFull):
            await host.sync("v", local, overwrite=[ROOT])
    assert (read(volume) != before) is is_crash
    assert read(await host.world.bring_back(host).mount("v")) == before
    assert (await host.sync("v", local)).skipped_databases


def describe_tree(top):
    return read(top), {path.relative_to(top): path.lstat().st_mode for path in top.rglob("*")}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 10))])
async def test_any_change_of_generated_trees_is_undone_and_redone(host, tmp_path, seed):
    rng, local, volume = random.Random(seed), tmp_path / "local", await host.mount("v")
    (outside := tmp_path / "outside").mkdir()
    write(local, {"first": "x", "d/a": "x"})
    await host.sync("v", local)
    for number in range(4):
        for top in rng.choices([local, volume], k=5):
            name = rng.choice(["a", "d", "d/a", "d/e", "d/e/a"])
            write(top, {name: rng.choice([f"{top.name} {number}", f"{number}", outside, None])})
        (local / "first").chmod(rng.choice([0o644, 0o755]))
        before, report = describe_tree(volume), await host.sync("v", local, overwrite=[""])
        after = describe_tree(volume)
        for tree in (before, after) if after != before else ():
            assert "volume undo" in report.kept
            await host.undo_sync("v")
            assert describe_tree(volume) == tree
        assert not list(outside.iterdir())
