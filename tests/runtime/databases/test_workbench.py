"""Tests the functions of workbench.sh against real PostgreSQL servers, outside containers."""

import os
import pwd
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
import trio

from runtime.databases import restore_losses
from runtime.databases.major_version_conversion import parse_loss_warnings, read_upgrade_losses_sql
from runtime.databases.restore import AttemptFailed, fetch_wal, require_complete_replay
from runtime.databases.wal_catalog import BaseBackupEntry, Catalog, Chunk, History, RestoreChain
from runtime.databases.wal_positions import floor_to_segment, format_segment_name, parse_position
from runtime.databases.workbench import build_function_call_script
from tests.support.postgres_images import find_bin, why_missing
from tests.support.waiting import wait_until

OLD, NEW = 15, 18
SEGMENT = 1 << 20
pytestmark = [
    pytest.mark.needs("root", "setpriv"),
    pytest.mark.skipif(why_missing(OLD, NEW) is not None, reason=why_missing(OLD, NEW) or ""),
]
_USER = pwd.getpwnam("nobody")
_OWNER = f"{_USER.pw_uid}:{_USER.pw_gid}"


class Failed(Exception):
    pass


def run(major, *command, as_root=False, **variables):
    user = [] if as_root else ["setpriv", f"--reuid={_USER.pw_uid}", f"--regid={_USER.pw_gid}", "--clear-groups"]
    env = {"PATH": f"{find_bin(major)}:{os.environ['PATH']}", "LANG": "C.UTF-8"}
    env |= {name: str(value) for name, value in variables.items()}
    done = subprocess.run([*user, *map(str, command)], env=env, cwd="/", capture_output=True, text=True)
    if done.returncode:
        raise Failed(done.stderr)
    return done.stdout.strip()


class Server:
    """Listens only on a socket in its data directory."""

    def __init__(self, major, data):
        self.major, self.data = major, data

    def start(self, options=""):
        options = f"-k {self.data} -c listen_addresses= -c fsync=off {options}"
        run(self.major, "pg_ctl", "start", "-D", self.data, "-l", self.data / "server.log", "-o", options)
        return self

    def stop(self, mode="fast"):
        run(self.major, "pg_ctl", "stop", "-D", self.data, "-m", mode)

    def ask(self, *statements, database="postgres"):
        words = [word for each in statements for word in ("-c", each)]
        return run(
            self.major,
            "psql",
            "-XAtq",
            "-vON_ERROR_STOP=1",
            "-h",
            self.data,
            "-U",
            "own er",
            *words,
            PGDATABASE=database,
        )


class Site:
    def __init__(self, root):
        self.root = root
        self.work = self.make_folder("work")

    def make_folder(self, name):
        (folder := self.root / name).mkdir()
        os.chown(folder, _USER.pw_uid, _USER.pw_gid)
        return folder

    def create(self, major, name="live", *options, settings=""):
        run(major, "initdb", "-D", self.make_folder(name), "-U", "own er", "--auth=trust", "--no-sync", *options)
        with (self.root / name / "postgresql.conf").open("a") as file:
            file.write(settings)
        return Server(major, self.root / name)

    def snapshot(self, server, name):
        """The server must be idle. Sockets are not copied."""
        copy = self.root / name
        shutil.copytree(server.data, copy, ignore=shutil.ignore_patterns(".s.PGSQL.*"))
        run(server.major, "chown", "-R", _OWNER, copy, as_root=True)
        return copy

    def call(self, major, function, *, as_root=False, **variables):
        variables = {"WORK": self.work, "SUPERUSER": "own er", "PRELOADED": "", "PART": "", **variables}
        return run(major, "sh", "-c", build_function_call_script(function), as_root=as_root, **variables)

    def upgrade(self, old, options="", *, mode="fast"):
        """Return the started new server, and the losses. `options` are the arguments of the service."""
        old.stop(mode)
        served, volume = self.snapshot(old, "served"), self.snapshot(old, "volume")
        self.call(OLD, "serve", VOLUME=served, DATA=served, IS_STOPPED="yes")
        new = Server(NEW, volume / "18/docker")
        places = {"VOLUME": volume, "DATA": volume, "NEW": new.data, "OWNER": _OWNER}
        self.call(NEW, "clear", as_root=True, **places)
        self.call(NEW, "initialize", **places)
        losses = parse_loss_warnings(self.call(NEW, "list_losses", QUERY=read_upgrade_losses_sql(), **places))
        self.call(NEW, "furnish", as_root=True, **places)
        new.start(options)
        self.call(NEW, "load_as_service", **places)
        new.stop("immediate")
        self.call(NEW, "assemble", as_root=True, **places)
        return new.start(options), losses

    def stop_servers(self):
        for file in self.root.rglob("postmaster.pid"):
            pid, directory = file.read_text().splitlines()[:2]
            # A snapshot has the file of another server.
            if Path(directory) == file.parent and Path(f"/proc/{pid}/cwd").resolve() == file.parent:
                Server(NEW, file.parent).stop("immediate")


@pytest.fixture
def site():
    with ExitStack() as stack:
        # The paths of sockets must be short, and pytest's own folders are closed to other users.
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pg", dir="/tmp")))
        root.chmod(0o755)
        stack.callback((made := Site(root)).stop_servers)
        yield made


# -- upgrades

# Each is a statement for the old server, and a query whose result must be the same on the new one.
CARRIED = {
    "ALTER DATABASE postgres SET search_path = a, 'b c'": "SHOW search_path",
    "ALTER ROLE \"own er\" IN DATABASE postgres SET work_mem = '9MB'": "SHOW work_mem",
    "ALTER ROLE ALL SET search_path = x, 'y, z'": "SELECT setconfig FROM pg_db_role_setting WHERE setdatabase = 0",
    "ALTER ROLE ALL SET app.motto = 'a=b, ''c'' \\d'": "SHOW app.motto",
    "CREATE ROLE reader PASSWORD 'x'": "SELECT rolpassword FROM pg_authid WHERE rolname = 'reader'",
    "REVOKE CONNECT ON DATABASE postgres FROM PUBLIC": "SELECT has_database_privilege('reader', 'postgres', 'CONNECT')",
    "ALTER DATABASE template1 OWNER TO reader": "SELECT datdba::regrole, datistemplate FROM pg_database WHERE datname = 'template1'",  # noqa: E501
    "COMMENT ON DATABASE postgres IS 'ours'": "SELECT count(*) FROM pg_shdescription WHERE description = 'ours'",
    "ALTER SYSTEM SET temp_file_limit = 0": "SELECT setting FROM pg_file_settings WHERE name = 'temp_file_limit'",
    "CREATE UNLOGGED TABLE public.cache AS SELECT 7 AS n": "TABLE public.cache",
    "SELECT lo_from_bytea(77, 'large')": "SELECT lo_get(77)",
    "CREATE SEQUENCE public.ids START 5; SELECT nextval('public.ids')": "SELECT last_value FROM public.ids",
    "CREATE PUBLICATION everything FOR ALL TABLES": "SELECT pubname FROM pg_publication",
    'CREATE DATABASE "a=b \'c"': "SELECT datname FROM pg_database ORDER BY 1",
    "SELECT 1": "SHOW wal_segment_size",
}


def test_an_upgrade_keeps_everything_that_it_does_not_list_as_dropped(site):
    old = site.create(OLD, "live", "--wal-segsize=2").start()
    old.ask(*CARRIED)
    (old.data / "pg_certificates").mkdir()
    (old.data / "pg_certificates/key").write_text("mine")
    before = [old.ask(query) for query in CARRIED.values()]
    new, losses = site.upgrade(old)
    assert losses == []
    assert [new.ask(query) for query in CARRIED.values()] == before
    assert (new.data / "pg_certificates/key").read_text() == "mine"
    assert [each.name for each in (site.root / "volume").iterdir()] == ["18"]


def test_the_dump_is_loaded_with_the_settings_from_files_and_arguments(site):
    """The constraint stands for an index that needs memory, or an extension that needs its settings."""
    (mounted := site.root / "mounted.conf").write_text("maintenance_work_mem = 512MB\nsynchronous_standby_names = x\n")
    options = f"-c config_file={mounted} -c 'app.motto=two words' -c synchronous_commit=local"
    old = site.create(OLD).start(options)
    settings = "current_setting('maintenance_work_mem') || current_setting('app.motto') || current_setting('app.auto')"
    old.ask("ALTER SYSTEM SET temp_file_limit = 0")
    with (old.data / "postgresql.auto.conf").open("a") as file:
        file.write("app.auto = '!'\n")
    old.ask(
        "SET app.auto = '!'",
        f"CREATE TABLE t (n int CHECK ({settings} = '512MBtwo words!'))",
        "INSERT INTO t VALUES (1)",
    )
    new, _ = site.upgrade(old, options)
    assert new.ask("TABLE t") == "1"


# Each is a statement, the words of its warning, and a query whose result the upgrade changes.
DROPPED = [
    (
        "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')",
        "Logical replication slots are dropped: feed.",
        "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'",
    ),
    (
        "SELECT pg_create_physical_replication_slot(name) FROM unnest('{standby,hivemind_own}'::text[]) name",
        "Physical replication slots are dropped: standby.",
        "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'physical'",
    ),
    (
        "SELECT pg_replication_origin_create('o' || n) FROM generate_series(11, 22) n",
        "origins are dropped: o11, o12, o13, o14, o15, o16, o17, o18, o19, o20 and 2 more.",
        "SELECT count(*) FROM pg_replication_origin WHERE roname ~ '^o'",
    ),
    (
        "CREATE FUNCTION pg_catalog.mine() RETURNS int RETURN 1",
        "system schemas of database postgres are dropped: function mine()",
        "SELECT to_regproc('mine')",
    ),
    (
        "CREATE EXTENSION hstore; CREATE TABLE own AS SELECT 1; ALTER EXTENSION hstore ADD TABLE own",
        "Tables of extensions in database postgres are reset to what a new installation has: public.own",
        "SELECT to_regclass('own')",
    ),
    (
        "CREATE INDEX broken ON t (n); UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'broken'::regclass",
        "Invalid indexes in database postgres are dropped: public.broken",
        "SELECT to_regclass('broken')",
    ),
    (
        "CREATE MATERIALIZED VIEW stale AS SELECT count(*) FROM t; INSERT INTO t VALUES (100)",
        "refreshed from the current data: public.stale",
        "TABLE stale",
    ),
    (
        "CREATE UNLOGGED TABLE cache AS SELECT 1",
        "did not shut down cleanly: public.cache",
        "SELECT count(*) FROM cache",
    ),
    (
        "CREATE TABLE events AS SELECT (pg_current_xact_id()::text::int + 100000)::text::xid8 AS id",
        "lose their meaning: public.events.id",
        "SELECT xmin FROM events",
    ),
    ("SELECT 1", "commit times of existing rows are lost", "SELECT pg_xact_commit_timestamp(xmin) FROM events"),
]


def test_an_upgrade_lists_all_that_it_drops_and_its_advice_resumes_a_subscription(site):
    publisher = site.create(OLD, "publisher", settings="wal_level = logical").start()
    publisher.ask("CREATE TABLE t (n int PRIMARY KEY)", "INSERT INTO t VALUES (1)", "CREATE PUBLICATION p FOR TABLE t")
    old = site.create(OLD, settings="wal_level = logical\ntrack_commit_timestamp = on").start()
    source = f"host={publisher.data} user=''own er'' dbname=postgres"
    old.ask("CREATE TABLE t (n int PRIMARY KEY)", f"CREATE SUBSCRIPTION s CONNECTION '{source}' PUBLICATION p")
    wait_until(lambda: old.ask("TABLE t") == "1", 60, "the first row")
    old.ask(*(statement for statement, _, _ in DROPPED))
    before = [old.ask(query) for _, _, query in DROPPED]
    affected = msgspec.json.decode(old.ask(restore_losses.QUERY), type=restore_losses.AffectedObjects)
    assert affected == restore_losses.AffectedObjects(
        slots=["feed", "standby"], subscriptions=["s"], unlogged=["postgres"]
    )
    assert [len(restore_losses.describe_restore_losses(affected, replaces=each)) for each in (True, False)] == [3, 1]

    new, losses = site.upgrade(old, mode="immediate")
    assert len(losses) == len(DROPPED) + 1, losses
    for (_, words, query), result in zip(DROPPED, before, strict=True):
        assert any(words in line for line in losses), (words, losses)
        assert new.ask(query) != result, query

    (advice,) = (line for line in losses if "Subscriptions in database postgres are disabled" in line)
    publisher.ask("INSERT INTO t VALUES (2)")
    steps = advice.partition("truncate its tables, then run ")[2].replace(" name ", " s ").split(" and ")
    new.ask("TRUNCATE t", *steps)
    wait_until(lambda: new.ask("SELECT sum(n) FROM t") == "3", 60, "the rows from before and during the upgrade")


@pytest.mark.parametrize(
    ("statement", "named"),
    [
        ("CREATE DATABASE closed ALLOW_CONNECTIONS false", "database closed allows no connections"),
        ("BEGIN; CREATE TABLE t (); PREPARE TRANSACTION 'open'", "prepared transactions"),
        ("CREATE TABLESPACE other LOCATION ''", "tablespace other"),
    ],
)
@pytest.mark.soak
def test_an_upgrade_is_refused_if_a_dump_would_omit_data(site, statement, named):
    old = site.create(OLD, settings="max_prepared_transactions = 1\nallow_in_place_tablespaces = on").start()
    old.ask(statement)
    with pytest.raises(Failed, match=named):
        site.upgrade(old)


def test_a_mount_is_copied_with_its_owners_and_without_large_files(site):
    source = site.make_folder("source")
    (source / "conf.d").mkdir(mode=0o750)
    (source / "conf.d/a b.conf").write_text("x")
    (source / "link").symlink_to("conf.d")
    (source / "backup").write_bytes(bytes(1 << 20))
    (source / ".s.PGSQL.5432.lock").write_text("1")
    site.call(OLD, "copy_mount", as_root=True, SOURCE=source)
    copy = site.work / "copy"
    assert sorted(each.name for each in copy.iterdir()) == ["conf.d", "link"]
    assert (copy / "link/a b.conf").read_text() == "x"
    assert (copy.stat().st_uid, (copy / "conf.d").stat().st_mode & 0o777) == (_USER.pw_uid, 0o750)


# -- restores


class Archive:
    """A base backup of a server that keeps all its WAL."""

    def __init__(self, site, server):
        self.site, self.server = site, server
        server.ask("CHECKPOINT")
        self.base = site.snapshot(server, "base")
        self.start = server.ask("SELECT pg_current_wal_insert_lsn()")

    def read_time(self):
        return self.server.ask("SELECT to_char(clock_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00')")

    async def read(self, chunk):
        first = floor_to_segment(chunk.start, SEGMENT)
        names = (format_segment_name(chunk.timeline, each, SEGMENT) for each in range(first, chunk.end, SEGMENT))
        data = b"".join((self.server.data / "pg_wal" / name).read_bytes() for name in names)
        return data[chunk.start - first : chunk.end - first]

    def restore(self, target, timeline=1, chunks=()):
        """Restore from the server's own WAL files or, as a node does, from `chunks` of them."""
        shutil.rmtree(self.site.work)
        wal = self.site.make_folder("work") / "wal"
        if chunks:
            trio.run(fetch_wal, SimpleNamespace(archive=self, catalog=Catalog((), ())), chunks, SEGMENT, wal)
        else:
            shutil.copytree(self.server.data / "pg_wal", wal)
        run(OLD, "chown", "-R", _OWNER, self.site.work, as_root=True)
        shutil.rmtree(self.site.root / "restored", ignore_errors=True)
        data = self.site.snapshot(Server(self.server.major, self.base), "restored")
        variables = {"VOLUME": data, "DATA": data, "TIMELINE": timeline, "TARGET": target, "START": self.start}
        self.site.call(self.server.major, "recover", **variables)
        return Server(self.server.major, data).start()


_KEEPS_WAL = "wal_keep_size = 1GB\nautovacuum = off\nallow_in_place_tablespaces = on"
# Each is a statement with effects before its commit, and a query that it must not affect.
NOT_TRANSACTIONAL = [
    ("SELECT setval('ids', 1)", "postgres", "SELECT last_value >= 500 FROM ids"),
    ("DROP DATABASE orders", "orders", "SELECT count(*) = 40 FROM t"),
    ("DROP TABLESPACE other", "postgres", "CREATE TABLE u () TABLESPACE other; SELECT true"),
]


@pytest.mark.parametrize("major", [OLD, pytest.param(NEW, marks=pytest.mark.soak)])
def test_a_restore_excludes_the_effects_of_later_statements(site, major):
    """The first time has no commit after the base backup, and the last one is on a later timeline."""
    server = site.create(major, "live", "--wal-segsize=1", settings=_KEEPS_WAL).start()
    server.ask("CREATE SEQUENCE ids", "SELECT setval('ids', 500)", "CREATE TABLESPACE other LOCATION ''")
    server.ask(
        "ALTER SYSTEM SET allow_in_place_tablespaces = on", "CREATE DATABASE orders", "CREATE TABLE marks (n int)"
    )
    archive, times = Archive(site, server), []
    for number, (statement, _, _) in enumerate(NOT_TRANSACTIONAL):
        if number == 1:
            server.ask("CREATE TABLE t AS SELECT generate_series(1, 40)", database="orders")
        if number == 2:
            server.stop()
            (server.data / "recovery.signal").touch()
            server.start("-c restore_command=false")
            wait_until(lambda: server.ask("SELECT pg_is_in_recovery()") == "f", 60, "the promotion")
        if number:
            server.ask("INSERT INTO marks SELECT 1 FROM generate_series(1, 20000)")
        times.append(archive.read_time())
        server.ask(statement)

    for number, (statement, database, query) in enumerate(NOT_TRANSACTIONAL):
        restored = archive.restore(times[number], timeline=2)
        assert restored.ask(query, database=database) == "t", statement
        assert restored.ask("SELECT count(*) FROM marks") == str(20000 * number)
        restored.stop("immediate")

    with pytest.raises(Failed, match="the archived WAL ends before"):
        archive.restore(archive.read_time(), timeline=2)
    assert archive.restore("", timeline=2).ask("SELECT count(*) FROM pg_tablespace WHERE spcname = 'other'") == "0"


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("major", [OLD, NEW])
def test_a_replay_that_ends_at_an_invalid_record_fails_and_names_a_restorable_time(site, major):
    server = site.create(major, "live", "--wal-segsize=1", settings=_KEEPS_WAL).start()
    server.ask("CREATE TABLE marks (n int)", "ALTER SYSTEM SET timezone = 'EST5'")
    archive = Archive(site, server)
    server.ask("INSERT INTO marks VALUES (1)", "SELECT pg_sleep(1.01)", "INSERT INTO marks VALUES (2)")
    damaged = parse_position(server.ask("SELECT pg_current_wal_insert_lsn()"))
    server.ask("INSERT INTO marks SELECT generate_series(1, 100)", "SELECT pg_sleep(0.01)")
    until_ms = int(datetime.fromisoformat(archive.read_time()).timestamp() * 1000)
    server.ask("SELECT pg_logical_emit_message(true, 'hivemind', '')")
    history, end = History("owner", "line", "1"), parse_position(server.ask("SELECT pg_current_wal_flush_lsn()"))
    base, chunk = BaseBackupEntry(history, 1, 0, 0, 1, 1), Chunk(history, 1, 0, end, until_ms)
    chain = RestoreChain(base, "base", [(chunk, until_ms)], until_ms, (1, end))
    server.stop("immediate")

    def replay():
        archive.restore("").stop("immediate")
        require_complete_replay(chain, site.call(major, "print_replay_end"))

    replay()
    with (server.data / "pg_wal" / format_segment_name(1, damaged, SEGMENT)).open("r+b") as file:
        file.seek(damaged % SEGMENT)
        file.write(bytes(64))
    with pytest.raises(AttemptFailed, match="has an invalid record") as failure:
        replay()
    advised = datetime.fromtimestamp(failure.value.reachable_ms // 1000, UTC)
    assert archive.restore(f"{advised:%Y-%m-%d %H:%M:%S.%f}+00").ask("TABLE marks") == "1"


def test_chunks_that_cross_segment_boundaries_leave_no_segment_without_a_header(site):
    """pg_waldump takes the segment size from whichever file the directory lists first, so it is given each one."""
    server = site.create(OLD, "live", "--wal-segsize=1", settings=_KEEPS_WAL).start()
    insert = "INSERT INTO marks SELECT generate_series(1, 20000)"
    server.ask("CREATE TABLE marks (n int)", insert)
    archive = Archive(site, server)
    server.ask(insert)
    target = archive.read_time()
    server.ask(insert, insert)
    start = floor_to_segment(parse_position(archive.start), SEGMENT)
    end = floor_to_segment(parse_position(server.ask("SELECT pg_current_wal_flush_lsn()")), SEGMENT)
    history = History("owner", "line", "1")
    chunks = [Chunk(history, 1, start - 4096, start + 4096), Chunk(history, 1, start + 4096, end + 16)]
    try:
        assert archive.restore(target, chunks=chunks).ask("SELECT count(*) FROM marks") == "40000"
    finally:
        for segment in (site.work / "wal").iterdir():
            run(OLD, "pg_waldump", "--limit=1", segment)
