"""Tests with real databases that a restore can be undone, and that an interrupted one leaves the old or new data
intact.
"""

# ruff: noqa: F811 - the fixtures are imported
import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import httpx2
import pytest

from tests.support.apps import containers, wait_running
from tests.support.databases import Database, db, load, one  # noqa: F401
from tests.support.engine_api import EngineApi
from tests.support.images import busybox_archive
from tests.support.program_images import mariadb_archive, postgres_archive, redis_archive
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker
POINTS = 10


@dataclass
class Store:
    """An app with data in two places, and shell commands that fill them, write `$mark` to both, and read all."""

    db: Database
    fill: str
    mark: str
    summary: str
    is_dump: bool = True

    def read(self) -> str:
        return self.db.shell(self.summary)

    def write(self, mark: int) -> str:
        """Change the data, and return its summary."""
        self.db.shell(f"mark={mark}; {self.mark}")
        return self.read()

    def back_up(self) -> str:
        self.db.shell(self.fill)
        summary = self.write(0)
        self.db.do("run", "--wait")
        return summary

    def stop_for_files(self) -> None:
        if not self.is_dump:
            assert self.db.run("stop", self.db.name).exit_code == 0
            wait_until(lambda: not containers(self.db.cluster, 1, self.db.name), 60, "the app's end")

    def start_after_files(self) -> None:
        if not self.is_dump:
            assert self.db.run("start", self.db.name).exit_code == 0
            wait_running(self.db.cluster, 1, self.db.name, 1)


def start_postgres(db: Database, load: Any) -> Store:
    image = load(postgres_archive, clients=["psql", "pg_dump", "pg_dumpall", "pg_restore", "pg_isready"])
    db.start(image, "/var/lib/postgresql/data", "--dump", "postgres", env={"POSTGRES_PASSWORD": "secret"})
    psql = "PGPASSWORD=secret psql -X -qAt -v ON_ERROR_STOP=1 -h 127.0.0.1 -U postgres"
    db.wait_for(lambda: db.shell(f"{psql} -c 'SELECT 1'"), "1")

    def in_both(sql: str) -> str:
        return f'{psql} -d postgres -c "{sql}" && {psql} -d shop -c "{sql}"'

    return Store(
        db,
        f"{psql} -c 'CREATE DATABASE shop' && " + in_both("CREATE TABLE t AS SELECT generate_series(1, 200000) n"),
        in_both("INSERT INTO t VALUES (1000000 + $mark)"),
        in_both("SELECT count(*), sum(n) FROM t") + f" && {psql} -c 'SELECT datname FROM pg_database ORDER BY 1'",
    )


def start_mariadb(db: Database, load: Any) -> Store:
    """The dumps are made by the app's user. The trigger and the view are root's, as an init script leaves them."""
    env = {"MYSQL_RANDOM_ROOT_PASSWORD": "1", "MYSQL_DATABASE": "shop", "MYSQL_USER": "u", "MYSQL_PASSWORD": "p"}
    db.start(load(mariadb_archive), "/var/lib/mysql", "--dump", "mysql", env=env)
    client = "MYSQL_PWD=p mariadb -h 127.0.0.1 -u u -N shop -e"
    db.wait_for(lambda: db.shell(f"{client} 'SELECT 1'"), "1")
    password = re.search(r"GENERATED ROOT PASSWORD: (\S+)", db.run("logs", db.name, "--tail", "1000").output)[1]
    tables = "CREATE TABLE a AS SELECT seq n FROM seq_1_to_150000; CREATE TABLE b AS SELECT * FROM a"
    of_root = "CREATE TRIGGER copy AFTER INSERT ON a FOR EACH ROW INSERT INTO b VALUES (NEW.n);"
    of_root += " CREATE VIEW sums AS SELECT count(*), sum(n) FROM a UNION ALL SELECT count(*), sum(n) FROM b"
    return Store(
        db,
        f"{client} '{tables}' && MYSQL_PWD={password} mariadb shop -e '{of_root}'",
        f'{client} "INSERT INTO a VALUES (1000000 + $mark)"',
        f"{client} 'SELECT * FROM sums; SELECT trigger_name FROM information_schema.triggers'",
    )


def start_redis(db: Database, load: Any, *arguments: str) -> Store:
    db.start(load(redis_archive), "/data", "--dump", "redis", args=["--save", "3600 1", *arguments])
    db.wait_for(lambda: db.shell("redis-cli PING"), "PONG")
    return Store(
        db,
        """redis-cli EVAL "for n = 1, 200000 do redis.call('SET', n, n) end" 0""",
        "redis-cli APPEND marks $mark, && redis-cli -n 3 APPEND marks $mark,",
        "redis-cli DBSIZE; redis-cli GET marks; redis-cli -n 3 GET marks; redis-cli ROLE | head -n 1",
    )


def start_files(db: Database, load: Any) -> Store:
    db.start(load(busybox_archive), "/data", command=["sleep", "6000"], stop_signal="SIGKILL")
    return Store(
        db,
        "cd /data; for n in $(seq 300); do head -c 100000 /dev/urandom > $n; done",
        "echo $mark >> /data/1; echo $mark >> /data/99; touch /data/mark-$mark",
        "cd /data; md5sum * | md5sum",
        is_dump=False,
    )


STARTS = {
    "postgres": start_postgres,
    "mariadb": start_mariadb,
    "redis": start_redis,
    "redis-aof": lambda db, load: start_redis(db, load, "--appendonly", "yes", "--appendfsync", "always"),
    "files": start_files,
}


@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=() if kind == "postgres" else pytest.mark.soak) for kind in STARTS]
)
def test_after_a_restore_and_an_undo_every_row_is_back(db: Database, load: Any, kind: str) -> None:
    store = STARTS[kind](db, load)
    dumped, newest = store.back_up(), store.write(1)
    assert dumped != newest

    store.stop_for_files()
    said = db.do("restore")
    assert "loses everything written since" in said
    assert f"hivemind volume undo {db.name}" in said
    store.start_after_files()
    assert store.read() == dumped

    for expected in (newest, dumped):
        undone = db.run("volume", "undo", db.name)
        assert undone.exit_code == 0, undone.output
        db.wait_for(store.read, expected)


def request_restore(db: Database) -> bool:
    """Return whether the restore has succeeded. The command line would spend most of the time before it."""
    with db.cluster.client(1, timeout_s=120) as client, suppress(httpx2.TransportError):
        return client.post(f"/api/volumes/{db.name}/restore", json={"schedule": db.name}).is_success
    return False


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", STARTS)
def test_a_killed_restore_leaves_the_old_or_the_new_data(db: Database, load: Any, kind: str, figure: Any) -> None:
    """The daemon is killed at each point, and at every second point the database, too."""
    store, node, engine = STARTS[kind](db, load), db.cluster.node(1), EngineApi(db.cluster.docker_host)
    dumped, results, back_up = store.back_up(), [], ("volume", "backup-schedule", "run", db.name, "--wait")
    store.stop_for_files()
    began_s = time.monotonic()
    assert request_restore(db)
    duration_s = time.monotonic() - began_s
    store.start_after_files()

    for point in range(1, POINTS + 1):
        old = store.write(point)
        if kind == "redis":
            # Without a log, Redis itself loses to a kill what it has not saved.
            db.shell("redis-cli SAVE")
        store.stop_for_files()
        with ThreadPoolExecutor(1) as thread:
            restore = thread.submit(request_restore, db)
            time.sleep(duration_s * point / POINTS)
            node.kill9()
            for container in engine.containers({"hivemind.app": db.name}, stopped=False) if point % 2 else ():
                engine.call("POST", f"/containers/{container}/kill")
            has_succeeded = restore.result()
        node.start()
        db.cluster.wait_ready([1])
        store.start_after_files()
        # No dump is made before the new daemon has dealt with the restore.
        wait_until(lambda: db.run(*back_up).exit_code == 0, 120, "a backup", poll_s=1)
        found = store.read()
        assert found == dumped or (found == old and not has_succeeded)
        results.append("new" if found == dumped else "old")
        dumped = found
    figure(f"{kind}, killed within {duration_s:.1f} s: {' '.join(results)}")
