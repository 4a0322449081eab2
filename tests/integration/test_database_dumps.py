"""The presets of dumps with real databases, on a real daemon and Docker, by the command line."""

from __future__ import annotations

import json
import secrets
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from runtime.volumes.backups.dump_format import DumpPacker, unpack_dump
from tests.support.apps import deploy, wait_running
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.engine_api import EngineApi
from tests.support.images import busybox_archive
from tests.support.program_images import MARIADB, mariadb_archive, missing_programs, postgres_archive, redis_archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.soak]
PASSWORD = "s3 cr$t;#"


@pytest.fixture(scope="module")
def one(docker_host: str, load: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Ends before `load`, so that no container holds its images."""
    if missing := missing_programs():
        pytest.skip(f"not installed: {missing}")
    with Cluster(data_dir=tmp_path_factory.mktemp("one"), nodes=1, runtime="docker", docker_host=docker_host) as made:
        assert command_line(made, 1)("secret", "create", "password", "-", stdin=PASSWORD).exit_code == 0
        yield made


class Database:
    """An app with a volume and a schedule, which all have one name."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self.folder, self.name = cluster, folder, f"db{secrets.token_hex(3)}"
        self.run = command_line(cluster, 1)

    def start(self, image: str, path: str, *flags: str, **spec: Any) -> None:
        mounts = {"volumes": [{"name": self.name, "mount_path": path}]}
        secret = {"secrets": [{"name": "password", "target": "/run/password", "mode": "0444"}]}
        self.body = {
            "name": self.name,
            "image": image,
            "pull_policy": "never",
            "replicas": 1,
            **mounts,
            **secret,
            **spec,
        }
        deploy(self.cluster, 1, self.body)
        self.do("create", "--volume", self.name, "--schedule", "@yearly", "--directory", str(self.folder), *flags)

    def lose_data(self, *flags: str) -> None:
        """Replace the app and the volume by new ones, as after the loss of their machine."""
        assert self.run("rm", self.name).exit_code == 0
        wait_until(lambda: self.run("volume", "delete", self.name).exit_code == 0, 60, "the volume's end")
        spec = dict(self.body)
        self.start(spec.pop("image"), spec["volumes"][0]["mount_path"], *flags, **spec)

    def do(self, verb: str, *arguments: str, fails: bool = False) -> str:
        result = self.run("volume", "backup-schedule", verb, self.name, *arguments)
        assert (result.exit_code != 0) == fails, result.output
        return result.output

    def try_shell(self, script: str) -> subprocess.CompletedProcess[str]:
        return self.cluster.cli(1, "exec", self.name, "--", "sh", "-c", script)

    def shell(self, script: str) -> str:
        done = self.try_shell(script)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def leave_running(self, script: str) -> None:
        """Its status is 0, because PostgreSQL takes the failure of an orphan for a crash."""
        self.shell(f"({script}; true) </dev/null >/dev/null 2>&1 &")

    def store_changed(self, old: bytes, new: bytes) -> str:
        """Store a changed copy of the only dump, and return its name."""
        (path,) = (self.folder / self.name).iterdir()
        with path.open("rb") as file:
            output = b"".join(unpack_dump(file))
        assert old in output
        changed = path.with_name(f"{self.name}-20200101T000000Z-1.{path.name.partition('.')[2]}")
        changed.write_bytes(DumpPacker("zstd").pack(output.replace(old, new), is_last=True))
        return changed.name


@pytest.fixture
def db(one: Cluster, tmp_path: Path) -> Iterator[Database]:
    made = Database(one, tmp_path)
    yield made
    made.run("rm", made.name)


@pytest.fixture(scope="module")
def load(docker_host: str) -> Iterator[Callable[..., str]]:
    """Loads the image of a function such as `redis_archive` once, under a new name, and returns that."""
    engine, names = EngineApi(docker_host), {}

    def load_once(make: Callable[..., bytes], **options: Any) -> str:
        if make not in names:
            names[make] = f"dumps-{secrets.token_hex(4)}:local"
            engine.load_image(make(names[make], **options))
            assert engine.has_image(names[make])
        return names[make]

    yield load_once
    for name in names.values():
        engine.call("DELETE", f"/images/{name}?force=1")


PSQL = 'PGPASSWORD="$(cat /run/password)" psql -X -qAt -v ON_ERROR_STOP=1 -U shop -p 5433'
SHOP = """
CREATE ROLE "the clerk" LOGIN PASSWORD 'clerk';
CREATE DATABASE "my 'shop" OWNER "the clerk" TEMPLATE template0 ENCODING 'LATIN1';
ALTER DATABASE "my 'shop" SET work_mem = '7MB';
REVOKE CONNECT ON DATABASE "my 'shop" FROM PUBLIC;
CREATE TABLE numbers AS SELECT n FROM generate_series(1, 100000) n;
\\c "my 'shop"
CREATE TABLE orders (id serial PRIMARY KEY, note text);
ALTER TABLE orders OWNER TO "the clerk";
INSERT INTO orders (note) VALUES ('CREATE ROLE x;'), (E'two\\nlines');
"""
DESCRIBE = """
SELECT datname, datdba::regrole, encoding, has_database_privilege('public', oid, 'CONNECT'), datallowconn
  FROM pg_database WHERE NOT datistemplate ORDER BY 1;
SELECT sum(n) FROM numbers WHERE n > 0;
\\c "my 'shop"
SHOW work_mem;
SELECT tablename, tableowner FROM pg_tables WHERE schemaname = 'public';
SELECT * FROM orders;
SELECT last_value FROM orders_id_seq;
"""


def test_postgres(db: Database, load: Any) -> None:
    def sql(text: str) -> str:
        return db.shell(f"{PSQL} -d postgres <<'SQL'\n{text}\nSQL")

    clients = ["psql", "pg_dump", "pg_dumpall", "pg_restore", "pg_isready"]
    image = load(postgres_archive, clients=clients)
    env = {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD_FILE": "/run/password"}
    db.start(image, "/var/lib/postgresql/data", "--dump", "postgres", env=env, args=["-p", "5433"])
    wait_until(lambda: db.try_shell("pg_isready -p 5433").returncode == 0, 60, "the server", poll_s=1)
    sql(SHOP)
    dumped = sql(DESCRIBE)
    db.do("run", "--wait")

    sql("""DELETE FROM numbers WHERE n < 50;\n\\c "my 'shop"\nCREATE TABLE later (id int REFERENCES orders);""")
    spoilt = sql(DESCRIBE)
    assert spoilt != dumped
    wrong = db.store_changed(b"two\\nlines", b"too\tmany")
    assert "extra data after last expected column" in db.do("restore", wrong, fails=True)
    assert sql(DESCRIBE) == spoilt

    db.leave_running(f"{PSQL} -d postgres -c 'BEGIN; SELECT count(*) FROM numbers; SELECT pg_sleep(600)'")
    # As an app that makes its tables whenever it connects.
    writes = "CREATE TABLE IF NOT EXISTS numbers (n int); INSERT INTO numbers VALUES (0)"
    db.leave_running(f"while sleep 0.1; do {PSQL} -d postgres -c '{writes}'; done")
    db.do("restore")
    assert sql(DESCRIBE) == dumped

    db.lose_data("--dump", "postgres")
    db.do("restore")
    assert sql(DESCRIBE) == dumped

    # The end of a dump that waits for a lock must not look like a crash to the server, which ends all sessions then.
    locks = "SELECT pid FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND relation = 'numbers'::regclass"
    db.leave_running(f"{PSQL} -d postgres -c 'BEGIN; LOCK numbers; SELECT pg_sleep(600)'")
    holder = wait_until(lambda: sql(locks), 30, "the lock")
    db.do("update", "--timeout", "10s")
    assert "not finished within 10s" in db.do("run", "--wait", fails=True)
    assert (sql(locks), "pg_dump" in db.shell("ps -o comm")) == (holder, False)


MARIADB_SHOP = """
CREATE TABLE orders (id int PRIMARY KEY AUTO_INCREMENT, note text CHARSET utf8mb4, photo blob);
INSERT INTO orders (note, photo) VALUES ('Zoë 🐝', 0x00ff27), ('second', NULL);
CREATE VIEW notes AS SELECT note FROM orders;
CREATE PROCEDURE count_orders() SELECT count(*) FROM orders;
CREATE TRIGGER noted BEFORE INSERT ON orders FOR EACH ROW SET NEW.note = 'new';
"""


@pytest.mark.skipif(not MARIADB.exists(), reason="not installed: mariadb-server")
@pytest.mark.parametrize("root", [{"MARIADB_ROOT_PASSWORD_FILE": "/run/password"}, {"MYSQL_RANDOM_ROOT_PASSWORD": "1"}])
def test_mariadb(db: Database, load: Any, root: dict[str, str]) -> None:
    client = "MYSQL_PWD=clerk mariadb -h 127.0.0.1 -u clerk --default-character-set=utf8mb4 -N shop"

    def sql(text: str) -> str:
        return db.shell(f"{client} <<'SQL'\n{text}\nSQL")

    def describe() -> str:
        return sql("SHOW TABLES; SELECT id, note, hex(photo) FROM orders; CALL count_orders; SELECT * FROM notes;")

    env = {**root, "MYSQL_DATABASE": "shop", "MYSQL_USER": "clerk", "MYSQL_PASSWORD": "clerk"}
    db.start(load(mariadb_archive), "/var/lib/mysql", "--dump", "mysql", "--compression", "gzip", env=env)
    wait_until(lambda: db.try_shell(f"{client} -e ''").returncode == 0, 120, "the server", poll_s=2)
    sql(MARIADB_SHOP)
    dumped = describe()
    db.do("run", "--wait")

    wrong = db.store_changed(b"INSERT INTO", b"INSERT ONTO")
    assert "error in your SQL syntax" in db.do("restore", wrong, fails=True)
    sql("INSERT INTO orders (note) VALUES ('later'); CREATE TABLE later (id int);")
    db.leave_running(f"(echo 'BEGIN; SELECT * FROM orders FOR UPDATE;'; sleep 600) | {client}")
    wait_until(lambda: db.try_shell(f"{client} -e 'SELECT * FROM orders FOR UPDATE NOWAIT'").returncode, 30, "the lock")
    db.do("restore")
    assert describe() == dumped
    assert sql("INSERT INTO orders (note) VALUES ('x'); SELECT note FROM orders WHERE id = 3") == "new"

    db.lose_data("--dump", "mysql")
    db.do("restore")
    assert describe() == dumped


@pytest.mark.parametrize(
    "spec",
    [
        {"args": ["--requirepass", PASSWORD, "--appendonly", "yes", "--port", "6380"], "read_only": True},
        {"command": ["sh", "-c", 'exec redis-server --port 6380 --requirepass "$(cat /run/password)"']},
        {"command": ["sh", "-c", 'exec redis-server --port 6380 --requirepass "$PW"'], "env": {"PW": PASSWORD}},
        {"args": ["--port 6380"], "env": {"REDIS_PASSWORD": "unused"}},
    ],
    ids=["aof", "file", "variable", "open"],
)
def test_redis(db: Database, load: Any, spec: dict[str, Any]) -> None:
    login = 'REDISCLI_AUTH="$(cat /run/password)"' if "--requirepass" in str(spec) else ""
    client = f"{login} redis-cli -p 6380"

    def ask(*commands: str) -> list[str]:
        return db.shell("; ".join(f"{client} {command}" for command in commands)).split()

    def describe() -> list[str]:
        return ask("DBSIZE", "GET name", "-n 3 LRANGE queue 0 -1", "ROLE | head -n 1")

    db.start(load(redis_archive), "/data", "--dump", "redis", **spec)
    wait_until(lambda: "PONG" in db.try_shell(f"{client} PING").stdout, 60, "the server", poll_s=1)
    ask("SET name shop", "-n 3 RPUSH queue a b")
    db.do("run", "--wait")

    ask("SET name other", "SET later 1", "-n 3 LPOP queue")
    spoilt = describe()
    assert "was not loaded" in db.do("restore", db.store_changed(b"shop", b"ship"), fails=True)
    assert describe() == spoilt
    db.leave_running(f"{client} SUBSCRIBE news")
    db.do("restore")
    assert describe() == ["1", "shop", "a", "b", "master"]
    assert db.shell("ls -d /tmp/* /data/hivemind* 2>/dev/null; pidof redis-server") == "1"

    db.try_shell(f"{client} SHUTDOWN NOSAVE")
    wait_until(lambda: "PONG" in db.try_shell(f"{client} PING").stdout, 60, "a restart", poll_s=1)
    assert describe() == ["1", "shop", "a", "b", "master"]


def test_a_command_that_takes_too_long_is_killed(db: Database, load: Any) -> None:
    image = load(busybox_archive)
    commands = ["--dump-command", "echo rows; echo waits for a lock >&2; sleep 777", "--restore-command", "cat"]
    db.start(image, "/data", *commands, "--timeout", "5s", command=["sleep", "600"], stop_grace_period="1s")
    wait_running(db.cluster, 1, db.name, 1)
    assert "not finished within 5s: waits for a lock" in db.do("run", "--wait", fails=True)
    assert "777" not in db.shell("ps")
    assert json.loads(db.do("backups", "-o", "json")) == []


def test_a_slow_store_gets_all_output(db: Database, load: Any) -> None:
    """Docker drops what is unread 2 s after a command's end. The daemon is stopped for longer than that."""
    script = "touch /data/begun; until [ -e /data/go ]; do sleep 0.1; done; head -c 400000 /dev/zero"
    commands = ["--dump-command", script, "--restore-command", "wc -c > /data/count"]
    db.start(load(busybox_archive), "/data", *commands, command=["sleep", "600"], stop_grace_period="1s")
    db.do("run")
    wait_until(lambda: db.try_shell("test -e /data/begun").returncode == 0, 30, "the command")
    db.leave_running("sleep 1; touch /data/go")
    db.cluster.node(1).sigstop()
    try:
        time.sleep(6)
    finally:
        db.cluster.node(1).sigcont()
    wait_until(lambda: json.loads(db.do("backups", "-o", "json")), 60, "the dump")
    db.do("restore")
    assert db.shell("cat /data/count") == "400000"
