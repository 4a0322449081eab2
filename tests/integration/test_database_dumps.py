"""Tests the database dump presets with real databases, on a real daemon with Docker, through the CLI."""

# ruff: noqa: F811 - the fixtures are imported
import json
import time
from typing import Any

import pytest

from tests.support.apps import wait_running
from tests.support.databases import PASSWORD, Database, db, load, one  # noqa: F401
from tests.support.images import busybox_archive
from tests.support.program_images import MARIADB, mariadb_archive, postgres_archive, redis_archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.soak]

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


def test_postgres_is_dumped_and_restored(db: Database, load: Any) -> None:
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
def test_mariadb_is_dumped_and_restored(db: Database, load: Any, root: dict[str, str]) -> None:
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
    db.wait_for(describe, dumped)
    sql("INSERT INTO orders (note) VALUES ('later'); CREATE TABLE later (id int);")
    db.leave_running(f"(echo 'BEGIN; SELECT * FROM orders FOR UPDATE;'; sleep 600) | {client}")
    wait_until(lambda: db.try_shell(f"{client} -e 'SELECT * FROM orders FOR UPDATE NOWAIT'").returncode, 30, "the lock")
    db.do("restore")
    assert describe() == dumped
    assert sql("INSERT INTO orders (note) VALUES ('x'); SELECT note FROM orders WHERE id = 3") == "new"

    db.lose_data("--dump", "mysql")
    db.do("restore")
    assert describe() == dumped


@pytest.mark.skipif(not MARIADB.exists(), reason="not installed: mariadb-server")
def test_mariadb_is_dumped_when_local_root_has_no_password(db: Database, load: Any) -> None:
    env = {
        "MARIADB_ROOT_PASSWORD_FILE": "/run/password",
        "MYSQL_DATABASE": "shop",
        "MYSQL_USER": "clerk",
        "MYSQL_PASSWORD": "clerk",
    }
    db.start(load(mariadb_archive), "/var/lib/mysql", "--dump", "mysql", env=env)
    db.do("run", "--wait")
    client = 'MYSQL_PWD="$(cat /run/password)" mariadb -u root'
    db.shell(f"{client} -e \"ALTER USER root@localhost IDENTIFIED BY ''\"")
    assert "ERROR 1045" in db.try_shell(f"{client} -e ''").stderr
    db.do("run", "--wait")
    db.do("restore")


@pytest.mark.parametrize(
    "spec",
    [
        {"args": ["--requirepass", PASSWORD, "--appendonly", "yes", "--port", "6380"], "read_only": True},
        {"command": ["sh", "-c", 'exec redis-server --port 6380 --requirepass "$(cat /run/password)"']},
        {"command": ["sh", "-c", 'exec redis-server --port 6380 --requirepass "$PW"'], "env": {"PW": PASSWORD}},
        {"args": ["--port 6380"], "env": {"REDIS_PASSWORD": "unused"}},
        # As the entrypoint of Valkey's image does.
        {
            "command": ["sh", "-c", "exec redis-server $VALKEY_EXTRA_FLAGS"],
            "env": {"VALKEY_EXTRA_FLAGS": "--port 6380 --requirepass flag"},
        },
    ],
    ids=["aof", "file", "variable", "open", "flags"],
)
def test_redis_is_dumped_and_restored(db: Database, load: Any, spec: dict[str, Any]) -> None:
    login = 'REDISCLI_AUTH="$(cat /run/password)"' if "--requirepass" in str(spec) else ""
    client = f"{'REDISCLI_AUTH=flag' if 'VALKEY' in str(spec) else login} redis-cli -p 6380"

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


def test_a_dump_command_is_killed_after_its_timeout(db: Database, load: Any) -> None:
    image = load(busybox_archive)
    commands = ["--dump-command", "echo rows; echo waits for a lock >&2; sleep 777", "--restore-command", "cat"]
    db.start(image, "/data", *commands, "--timeout", "5s", command=["sleep", "600"], stop_grace_period="1s")
    wait_running(db.cluster, 1, db.name, 1)
    assert "not finished within 5s: waits for a lock" in db.do("run", "--wait", fails=True)
    assert "777" not in db.shell("ps")
    assert json.loads(db.do("backups", "-o", "json")) == []


def test_a_slow_store_receives_the_complete_dump(db: Database, load: Any) -> None:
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
